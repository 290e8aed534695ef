package main

import (
	"context"
	"errors"
	"log"
	"math/rand/v2"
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

// An injector causes faults. Each method restarts or resumes the affected members before it returns.
type injector struct {
	cluster group
	// Client for requests that must be in the history, because they change the state.
	recorder *client.RecordingClient
}

type fault struct {
	name   string
	inject func(injector)
}

var singleFaults = []fault{
	{"kill", injector.killAll},
	{"pause", injector.pauseAll},
	{"defragment", injector.defragment},
	{"compact and kill", injector.compactAndKill},
	{"compact", injector.compact},
}

var clusterFaults = []fault{
	{"kill leader", func(i injector) { i.kill(i.cluster.leader()) }},
	{"pause follower", func(i injector) { i.pause(i.cluster.follower()) }},
	{"kill all", injector.killAll},
	{"transfer leadership", injector.transferLeadership},
	{"pause leader", func(i injector) { i.pause(i.cluster.leader()) }},
	{"defragment", injector.defragment},
	{"kill follower", func(i injector) { i.kill(i.cluster.follower()) }},
	{"compact and kill all", injector.compactAndKill},
	{"compact", injector.compact},
	{"force snapshot", injector.forceSnapshot},
}

// faultsOfRound cycles through the faults. The cycle length is coprime to the number of profiles, so every fault runs
// with every profile.
func faultsOfRound(round, members int) (faults []fault) {
	choices := clusterFaults
	if members == 1 {
		choices = singleFaults
	}
	for i := range faultsPerRound {
		faults = append(faults, choices[(round*faultsPerRound+i)%len(choices)])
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
