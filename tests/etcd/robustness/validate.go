package main

import (
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"syscall"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

const linearizationTimeout = 5 * time.Minute

var memoryGiB = flag.Uint64("memory-gib", 2, "memory limit of the validation, in GiB")

// A history is the input of etcd's validation.
type history struct {
	reports         []report.ClientReport
	persisted       []model.EtcdRequest
	uniqueRevisions bool
}

// limitMemory protects other processes: the search for a linearization can need exponential space.
func limitMemory() {
	check(syscall.Setrlimit(syscall.RLIMIT_DATA, &syscall.Rlimit{Cur: *memoryGiB << 30, Max: *memoryGiB << 30}))
}

func (h history) results(logger *zap.Logger) validate.RobustnessResult {
	config := validate.Config{ExpectRevisionUnique: h.uniqueRevisions}
	reports := h.orderedByRevision().reports
	return validate.ValidateAndReturnVisualize(logger, config, reports, h.persisted, linearizationTimeout)
}

func (h history) validate() error {
	results := h.results(logger)
	if failed := results.Linearization; failed.Status == validate.Failure {
		check(porcupine.VisualizePath(failed.Model, failed.Info, filepath.Join(*roundDir, "linearization.html")))
	}
	return verdict(results)
}

// verdict returns an error unless all validations succeeded. etcd's own verdict also accepts skipped ones.
func verdict(results validate.RobustnessResult) error {
	if err := results.Error(); err != nil {
		return err
	}
	all := []validate.Result{results.Assumptions, results.Linearization.Result, results.Watch, results.Serializable}
	for _, result := range all {
		if result.Status != validate.Success {
			return errors.New("a validation was skipped")
		}
	}
	return nil
}

func (h history) counts() string {
	var succeeded, failed, events int
	for _, client := range h.reports {
		events += client.WatchEventCount()
		for _, operation := range client.KeyValue {
			if operation.Output.(model.MaybeEtcdResponse).Error == "" {
				succeeded++
			} else {
				failed++
			}
		}
	}
	return fmt.Sprintf("operations=%d failed_operations=%d watch_events=%d", succeeded, failed, events)
}
