// Command robustness runs one round of etcd's robustness tests. .ci/suites/replication/robustness.sh repeats it.
//
// A round starts an empty cluster, runs etcd's traffic generators, and injects faults. It then validates the recorded
// history with etcd's model. The order of the writes comes from the members' WALs, not from their responses.
// The result goes to stdout, the log to stderr. Any error ends the process, which also kills the members.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.uber.org/zap"
)

const (
	conditionTimeout = 2 * time.Minute
	attemptTimeout   = 10 * time.Second
	pollInterval     = 100 * time.Millisecond
)

var (
	binary      = flag.String("binary", "revgate", "server program")
	original    = flag.Bool("original", false, "the server program is etcd")
	roundDir    = flag.String("dir", "", "directory for data, logs and the history")
	memberCount = flag.Int("members", 1, "number of members: 1 or 3")
	round       = flag.Int("round", 0, "number of the round, which selects the traffic profile and the faults")
	requestRate = flag.Int("rate", 120, "average number of key-value requests per second")
	revalidate  = flag.Bool("revalidate", false, "only validate the history that an earlier run saved in -dir, with the self-tests")

	logger = must(zap.NewDevelopment(zap.AddStacktrace(zap.FatalLevel)))
)

func main() {
	flag.Parse()
	log.SetFlags(log.Ltime | log.Lmicroseconds)
	if *roundDir == "" {
		fatalf("-dir is required")
	}
	if *revalidate {
		limitMemory()
		saved := loadHistory()
		check(saved.validate())
		check(saved.detectsCorruptions())
		return
	}
	profile := profiles[*round%len(profiles)]
	faults := faultsOfRound(*round, *memberCount)
	cluster := startCluster(*memberCount)
	reports := recordTraffic(cluster, profile, faults)
	saveReports(reports, profile)
	cluster.awaitEqualHashes()
	cluster.kill()

	history := history{reports, persistedRequests(), profile.ExpectUniqueRevision()}
	limitMemory()
	check(history.validate())
	check(history.detectsCorruptions())
	fmt.Printf("%s faults=%d %s (%s: %s)\n",
		history.counts(), len(faults), countKinds(faults), profile.name, strings.Join(names(faults), ", "))
}

func historyDir() string { return filepath.Join(*roundDir, "history") }

func saveReports(reports []report.ClientReport, profile profile) {
	detail := report.TrafficDetail{ExpectUniqueRevision: profile.ExpectUniqueRevision()}
	saved := must(report.NewTestReport(zap.NewNop(), historyDir(), nil, &detail))
	saved.SetClientReports(reports)
	check(saved.SaveEtcdData())
}

func loadHistory() history {
	detail := must(report.LoadTrafficDetail(historyDir()))
	return history{must(report.LoadClientReports(historyDir())), persistedRequests(), detail.ExpectUniqueRevision}
}

// await repeats an attempt until it succeeds. The round fails after conditionTimeout.
func await(condition string, attempt func(context.Context) error) {
	deadline := time.Now().Add(conditionTimeout)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), attemptTimeout)
		err := attempt(ctx)
		cancel()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			fatalf("timed out waiting for %s: %v", condition, err)
		}
		time.Sleep(pollInterval)
	}
}

func fatalf(format string, arguments ...any) { log.Fatalf("fatal: "+format, arguments...) }

func check(err error) {
	if err != nil {
		fatalf("%v", err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
