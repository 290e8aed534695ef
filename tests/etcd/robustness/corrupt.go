package main

import (
	"fmt"
	"log"
	"os"
	"slices"
	"strings"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.uber.org/zap"
)

// Changes that make a valid history invalid, each with the start of the expected verdict.
var corruptions = []struct {
	name    string
	apply   func(*history)
	verdict string
}{
	{"a dropped watch event", dropWatchEvent, "watch: Failure: broke Reliable"},
	{"a wrong linearizable read", func(h *history) { alterRead(h, isCurrent) }, "linearization: Failure: illegal"},
	{"a stale read", addStaleRead, "linearization: Failure: illegal"},
	{"a wrong read of an old revision", func(h *history) { alterRead(h, isOld) }, "serializable: Failure"},
	{"an empty history", func(h *history) { *h = history{} }, "a validation was skipped"},
}

// detectsCorruptions proves that each validation can fail, using corrupted copies of this history.
func (h history) detectsCorruptions() error {
	// etcd prints the differences to stdout. They are expected here.
	defer func(stdout *os.File) { os.Stdout = stdout }(os.Stdout)
	os.Stdout = must(os.OpenFile(os.DevNull, os.O_WRONLY, 0))
	for _, corruption := range corruptions {
		corrupted := h.clone()
		corruption.apply(&corrupted)
		err := verdict(corrupted.results(zap.NewNop()))
		if err == nil || !strings.HasPrefix(err.Error(), corruption.verdict) {
			return fmt.Errorf("self-test with %s: expected %q, got %v", corruption.name, corruption.verdict, err)
		}
		log.Printf("self-test detected %s", corruption.name)
	}
	return nil
}

// clone copies the lists of operations and watches. The responses stay shared.
func (h history) clone() history {
	h.reports = slices.Clone(h.reports)
	for i, client := range h.reports {
		h.reports[i].KeyValue, h.reports[i].Watch = slices.Clone(client.KeyValue), slices.Clone(client.Watch)
	}
	return h
}

// dropWatchEvent removes one event from the middle of a watch.
func dropWatchEvent(h *history) {
	isEmpty := func(response model.WatchResponse) bool { return len(response.Events) == 0 }
	for _, client := range h.reports {
		for i, watch := range client.Watch {
			if responses := slices.DeleteFunc(slices.Clone(watch.Responses), isEmpty); len(responses) >= 3 {
				responses[1].Events = responses[1].Events[1:]
				client.Watch[i].Responses = responses
				return
			}
		}
	}
}

// addStaleRead adds a read that returns the empty store after another read has found a key.
func addStaleRead(h *history) {
	found := firstRead(h, isCurrent)
	if found == nil {
		return
	}
	empty := model.MaybeEtcdResponse{EtcdResponse: model.EtcdResponse{Revision: 1, Range: &model.RangeResponse{KVs: []model.KeyValue{}}}}
	stale := porcupine.Operation{ClientId: -1, Input: found.Input, Output: empty, Call: found.Return + 1, Return: found.Return + 2}
	h.reports[0].KeyValue = append(h.reports[0].KeyValue, stale)
}

func isCurrent(requested, _ int64) bool { return requested == 0 }

func isOld(requested, current int64) bool { return 0 < requested && requested < current }

// alterRead changes the result of the first matching read. Altering an early read shortens the linearizability check.
func alterRead(h *history, matches func(requested, current int64) bool) {
	read := firstRead(h, matches)
	if read == nil {
		return
	}
	response := read.Output.(model.MaybeEtcdResponse)
	response.Range = &model.RangeResponse{KVs: slices.Clone(response.Range.KVs), Count: response.Range.Count}
	response.Range.KVs[0].Value = model.ToValueOrHash("never written")
	read.Output = response
}

// firstRead returns the earliest read that has a matching revision and found a key.
func firstRead(h *history, matches func(requested, current int64) bool) (first *porcupine.Operation) {
	for _, client := range h.reports {
		for i, operation := range client.KeyValue {
			request, response := operation.Input.(model.EtcdRequest), operation.Output.(model.MaybeEtcdResponse)
			found := response.Range != nil && len(response.Range.KVs) > 0
			if found && matches(request.Range.Revision, response.Revision) && (first == nil || operation.Return < first.Return) {
				first = &client.KeyValue[i]
			}
		}
	}
	return first
}
