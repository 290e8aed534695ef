package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/tests/v3/robustness/client"
)

const (
	// Each fault leaves writes with an unknown outcome. The cost of the validation grows exponentially with their number.
	faultsPerRound      = 2
	writesBetweenFaults = 200
	writesDuringFault   = 60
	// Longer than requestTimeout, so that clients abandon requests that the member executes later.
	pauseDuration = requestTimeout * 3 / 2
)

// An injector causes faults. Each method restores the affected members and links before it returns.
type injector struct {
	cluster group
	// Client for requests that must be in the history, because they change the state.
	recorder *client.RecordingClient
}

// The kinds of faults, which .ci/suites/replication/robustness.sh adds up.
const (
	crash       = "crash"
	pause       = "pause"
	maintenance = "maintenance"
	partition   = "partition"
	oneWayCut   = "one_way_cut"
	delay       = "delay"
	bandwidth   = "bandwidth"
)

type fault struct {
	name, kind string
	inject     func(injector)
}

var singleFaults = []fault{
	{"kill", crash, injector.killAll},
	{"pause", pause, injector.pauseAll},
	{"defragment", maintenance, injector.defragment},
	{"compact and kill", crash, injector.compactAndKill},
	{"compact", maintenance, injector.compact},
}

var clusterFaults = []fault{
	{"kill leader", crash, func(i injector) { i.kill(i.cluster.leader()) }},
	{"pause follower", pause, func(i injector) { i.pause(i.cluster.follower()) }},
	{"kill all", crash, injector.killAll},
	{"transfer leadership", maintenance, injector.transferLeadership},
	{"pause leader", pause, func(i injector) { i.pause(i.cluster.leader()) }},
	{"defragment", maintenance, injector.defragment},
	{"kill follower", crash, func(i injector) { i.kill(i.cluster.follower()) }},
	{"compact and kill all", crash, injector.compactAndKill},
	{"compact", maintenance, injector.compact},
	{"force snapshot", crash, injector.forceSnapshot},
}

// faultsOfRound cycles through the faults. A cluster gets one fault of its members and one of its network. The cycle
// lengths are coprime to the number of profiles, so every fault runs with every profile.
func faultsOfRound(round, members int) (faults []fault) {
	if members == 1 {
		for i := range faultsPerRound {
			faults = append(faults, singleFaults[(round*faultsPerRound+i)%len(singleFaults)])
		}
	} else {
		// Each cycle begins with another network fault, so that all faults meet all profiles.
		cycle := round / len(networkFaults)
		faults = []fault{clusterFaults[round%len(clusterFaults)], networkFaults[(round+cycle)%len(networkFaults)]}
	}
	rand.Shuffle(len(faults), func(a, b int) { faults[a], faults[b] = faults[b], faults[a] })
	return faults
}

func names(faults []fault) (names []string) {
	for _, fault := range faults {
		names = append(names, fault.name)
	}
	return names
}

// countKinds returns a field such as "crash_faults=1" for each kind that occurs.
func countKinds(faults []fault) string {
	counts := map[string]int{}
	for _, fault := range faults {
		counts[fault.kind]++
	}
	var fields []string
	for _, kind := range slices.Sorted(maps.Keys(counts)) {
		fields = append(fields, fmt.Sprintf("%s_faults=%d", kind, counts[kind]))
	}
	return strings.Join(fields, " ")
}

func (i injector) run(faults []fault) {
	i.cluster.awaitWrites(writesBetweenFaults)
	for _, fault := range faults {
		log.Printf("injecting fault: %s", fault.name)
		fault.inject(i)
		i.cluster.awaitWrites(writesBetweenFaults)
	}
}

func (i injector) kill(victim *member) {
	group{victim}.kill()
	i.cluster.without(victim).awaitWrites(writesDuringFault)
	victim.start()
}

func (i injector) killAll() {
	i.cluster.kill()
	i.cluster.start()
}

func (i injector) pause(victim *member) {
	victim.signal(syscall.SIGSTOP)
	i.cluster.without(victim).awaitWrites(writesDuringFault)
	victim.signal(syscall.SIGCONT)
}

func (i injector) pauseAll() {
	for _, m := range i.cluster {
		m.signal(syscall.SIGSTOP)
		defer m.signal(syscall.SIGCONT)
	}
	time.Sleep(pauseDuration)
}

// forceSnapshot makes a member with open watches catch up from a snapshot. While the member is paused, the others
// restart and purge the entries that it needs.
func (i injector) forceSnapshot() {
	victim := i.cluster.follower()
	others := i.cluster.without(victim)
	victim.signal(syscall.SIGSTOP)
	others.awaitWrites(writesBetweenFaults)
	others.kill()
	others.start("--snapshot-catchup-entries=10")
	others.awaitWrites(writesDuringFault)
	victim.signal(syscall.SIGCONT)
}

func (i injector) compact() {
	await("a compaction", func(ctx context.Context) error {
		_, err := i.recorder.Compact(ctx, i.cluster.awaitRevision(1))
		if errors.Is(err, rpctypes.ErrCompacted) {
			return nil // The traffic has compacted the same revision.
		}
		return err
	})
}

func (i injector) compactAndKill() {
	i.compact()
	i.killAll()
}

func (i injector) defragment() {
	for _, m := range i.cluster {
		await("the defragmentation of "+m.name, func(ctx context.Context) error {
			_, err := m.maintenance.Defragment(ctx, &pb.DefragmentRequest{})
			return err
		})
	}
}

func (i injector) transferLeadership() {
	await("a leadership transfer", func(ctx context.Context) error {
		leader := i.cluster.leader()
		target, err := i.cluster.without(leader).random().maintenance.Status(ctx, &pb.StatusRequest{})
		if err == nil {
			_, err = leader.maintenance.MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: target.Header.MemberId})
		}
		return err
	})
}
