package main

import (
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"golang.org/x/time/rate"
)

const (
	// With etcd's default of 200 ms, a busy machine causes too many writes with an unknown outcome.
	requestTimeout = 2 * time.Second
	// Long enough for watches to survive a restart: clients reconnect after 1 s.
	watchTimeout     = 2 * time.Second
	keyCount         = 10
	requestsPerWatch = 10
	// Number of requests that a client can send without delay after a fault.
	clientBurst = 100
)

var (
	load         = traffic.KeyValueMedium
	limiterStart = time.Now()
)

type profile struct {
	name string
	traffic.Traffic
	// With a long period, watches can resume after a fault. With a short one, they race with compactions.
	compactionPeriod time.Duration
}

var profiles = []profile{
	{"Kubernetes", traffic.Kubernetes, traffic.CompactionDefault.Period},
	{"EtcdPutDeleteLease", traffic.EtcdPutDeleteLease, traffic.CompactionDefault.Period},
	{"KubernetesCreateDelete", traffic.KubernetesCreateDelete, traffic.CompactionDefault.Period},
	{"EtcdPut", traffic.EtcdPut, traffic.CompactionDefault.Period},
	{"Kubernetes, rare compactions", traffic.Kubernetes, 5 * time.Second},
	{"EtcdPutDeleteLease, rare compactions", traffic.EtcdPutDeleteLease, 5 * time.Second},
	{"KubernetesCreateDelete, rare compactions", traffic.KubernetesCreateDelete, 5 * time.Second},
}

// RunKeyValueLoop gives each client its own limiter. All limiters release a request at the same instant, so requests
// overlap even at a low rate. A shared limiter would space them evenly.
func (p profile) RunKeyValueLoop(ctx context.Context, c *client.RecordingClient, param traffic.RunTrafficLoopParam) {
	clientCount := load.MemberClientCount + load.ClusterClientCount
	param.QPSLimiter = rate.NewLimiter(rate.Limit(*requestRate)/rate.Limit(clientCount), clientBurst)
	param.QPSLimiter.ReserveN(limiterStart, clientBurst)
	p.Traffic.RunKeyValueLoop(ctx, c, param)
}

// RunCompactLoop restarts etcd's loop if the loop panics on an empty range of revisions. The range can be empty after a
// crash, because Status is not linearizable and may report an older revision.
func (p profile) RunCompactLoop(ctx context.Context, c *client.RecordingClient, param traffic.RunCompactLoopParam) {
	defer func() {
		if cause := recover(); cause == "invalid argument to Int63n" {
			log.Print("compaction loop restarted")
			p.RunCompactLoop(ctx, c, param)
		} else if cause != nil {
			panic(cause)
		}
	}()
	p.Traffic.RunCompactLoop(ctx, c, param)
}

// recordTraffic runs the traffic and the faults, and returns the histories of all clients.
func recordTraffic(cluster group, profile profile, faults []fault) []report.ClientReport {
	traffic.RequestTimeout, traffic.WatchTimeout = requestTimeout, watchTimeout
	log.Printf("history started, profile: %s", profile.name)
	endpoints := cluster.endpoints()
	clients := client.NewSet(identity.NewIDProvider(), time.Now())
	check(traffic.CheckEmptyDatabaseAtStart(context.Background(), logger, endpoints, clients))
	recorder := must(clients.NewClient(endpoints))

	awaitWatches := watchEachMember(endpoints, clients)
	stopTraffic := startTraffic(profile, endpoints, clients)
	injector{cluster, recorder}.run(faults)
	stopTraffic()
	awaitWatches(finalRequests(recorder))
	return clients.Reports()
}

func startTraffic(profile profile, endpoints []string, clients *client.ClientSet) (stop func()) {
	var loops sync.WaitGroup
	ctx, finish := context.Background(), make(chan struct{})
	limiter := rate.NewLimiter(rate.Limit(*requestRate)/requestsPerWatch, 1)
	keys, storage := traffic.NewKeyStore(keyCount, "key"), traffic.NewKubernetesStorage()
	watches := traffic.WatchDefault
	compaction := traffic.Compaction{Period: profile.compactionPeriod}

	check(traffic.SimulateKeyValueTraffic(ctx, &loops, &load, endpoints, clients, profile, traffic.RunTrafficLoopParam{
		KeyStore: keys, Storage: storage, Finish: finish,
		IDs: clients.IdentityProvider(), LeaseIDStorage: identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(load.MaxNonUniqueRequestConcurrency),
	}))
	check(traffic.SimulateWatchTraffic(ctx, &loops, &watches, endpoints, clients, profile, traffic.RunWatchLoopParam{
		QPSLimiter: limiter, KeyStore: keys, Storage: storage, Finish: finish, Config: watches, Logger: logger,
	}))
	check(traffic.SimulateCompactionTraffic(ctx, &loops, &compaction, endpoints, clients, profile,
		traffic.RunCompactLoopParam{Period: compaction.Period, Finish: finish}))
	return func() {
		close(finish)
		awaitGoroutines("the end of the traffic", &loops)
	}
}

// watchEachMember watches all keys on each member. The returned function waits until all watches reach the given
// revision.
func watchEachMember(endpoints []string, clients *client.ClientSet) func(revision int64) {
	var watches sync.WaitGroup
	lastRevision := make(chan int64, 1)
	watches.Go(func() {
		check(client.CollectClusterWatchEvents(context.Background(), client.CollectClusterWatchEventsParam{
			Lg: logger, Endpoints: endpoints, MaxRevisionChan: lastRevision, ClientSet: clients,
		}))
	})
	return func(revision int64) {
		lastRevision <- revision
		awaitGoroutines(fmt.Sprintf("the watch events up to revision %d", revision), &watches)
	}
}

// finalRequests ends the history with a successful write, as the validation requires, and returns its revision. It also
// reads the previous revision, so that each history has input for the serializable validation.
func finalRequests(recorder *client.RecordingClient) (revision int64) {
	attempt := 0
	await("the final write", func(ctx context.Context) error {
		attempt++
		response, err := recorder.Put(ctx, "final", fmt.Sprint(attempt))
		if err == nil {
			revision = response.Header.Revision
			_, err = recorder.Get(ctx, "/", clientv3.WithRange("z"), clientv3.WithRev(revision-1))
		}
		return err
	})
	return revision
}

func awaitGoroutines(condition string, goroutines *sync.WaitGroup) {
	timeout := time.AfterFunc(conditionTimeout, func() { fatalf("timed out waiting for %s", condition) })
	defer timeout.Stop()
	goroutines.Wait()
}
