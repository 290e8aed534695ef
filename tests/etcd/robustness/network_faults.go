package main

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// The slowest network that a cluster with default flags must tolerate.
const (
	longestRoundTrip = 500 * time.Millisecond
	lowestBandwidth  = 1_000_000
)

// Writes are rare during a cut of a slow network, and each second adds writes with an unknown outcome.
const writesDuringSlowCut = 10

var networkFaults = []fault{
	{"isolate leader", partition, func(i injector) { i.cut(i.cluster.leader(), i.bothWays) }},
	{"round trip of 500 ms", delay, func(i injector) { i.delay(longestRoundTrip) }},
	{"cut links to leader", oneWayCut, func(i injector) { i.cut(i.cluster.leader(), i.inbound) }},
	{"links of 1 Mbit/s", bandwidth, injector.throttle},
	{"isolate follower", partition, func(i injector) { i.cut(i.cluster.follower(), i.bothWays) }},
	{"cut links from leader", oneWayCut, func(i injector) { i.cut(i.cluster.leader(), i.outbound) }},
	{"round trip of 150 ms", delay, func(i injector) { i.delay(150 * time.Millisecond) }},
	{"cut links to follower", oneWayCut, func(i injector) { i.cut(i.cluster.follower(), i.inbound) }},
	{"isolate leader at a round trip of 300 ms", partition, injector.isolateLeaderOfSlowCluster},
	{"reject connections from leader", oneWayCut, func(i injector) { i.reject(i.cluster.leader()) }},
	{"separate leader from one follower", partition, injector.separateLeaderFromFollower},
	{"cut links from follower", oneWayCut, func(i injector) { i.cut(i.cluster.follower(), i.outbound) }},
	{"reject connections from follower", oneWayCut, func(i injector) { i.reject(i.cluster.follower()) }},
	{"late acknowledgments of entries", delay, injector.delayAcknowledgments},
}

func (i injector) inbound(m *member) []link  { return links(i.cluster, group{m}) }
func (i injector) outbound(m *member) []link { return links(group{m}, i.cluster) }
func (i injector) bothWays(m *member) []link { return append(i.inbound(m), i.outbound(m)...) }

func (i injector) cut(victim *member, linksOf func(*member) []link) {
	peerNetwork.impair(linksOf(victim), impairment{cut: true})
	i.outlastCut(victim, writesDuringFault)
}

// outlastCut heals the network after the majority has served writes and the victim has failed a linearizable read.
func (i injector) outlastCut(victim *member, writes int64) {
	i.cluster.without(victim).awaitWrites(writes)
	if _, err := victim.timeRead(pauseDuration); err == nil {
		fatalf("%s served a linearizable read while it was cut off", victim.name)
	}
	peerNetwork.heal()
}

// reject leaves the victim reachable, so it may still serve requests.
func (i injector) reject(victim *member) {
	peerNetwork.impair(i.outbound(victim), impairment{rejected: true})
	i.cluster.without(victim).awaitWrites(writesBetweenFaults)
	peerNetwork.heal()
}

// separateLeaderFromFollower leaves the third member connected to both, so either side can form a quorum with it.
func (i injector) separateLeaderFromFollower() {
	leader := i.cluster.leader()
	follower := i.cluster.without(leader).random()
	peerNetwork.impair([]link{{leader, follower}, {follower, leader}}, impairment{cut: true})
	i.cluster.without(leader).without(follower).awaitWrites(writesBetweenFaults)
	peerNetwork.heal()
}

func (i injector) delay(roundTrip time.Duration) {
	peerNetwork.impair(links(i.cluster, i.cluster), impairment{delay: roundTrip / 2})
	i.cluster.awaitWrites(writesDuringFault)
	if elapsed, err := i.cluster.follower().timeRead(attemptTimeout); err == nil && elapsed < roundTrip {
		fatalf("a linearizable read took %v, less than the round trip of %v", elapsed, roundTrip)
	}
	peerNetwork.heal()
}

// isolateLeaderOfSlowCluster forces an election on a slow network. At the longest round trip, the clients
// of the remaining members spend their timeouts on reads, and hardly write even to etcd.
func (i injector) isolateLeaderOfSlowCluster() {
	leader := i.cluster.leader()
	peerNetwork.impair(links(i.cluster, i.cluster), impairment{delay: 150 * time.Millisecond})
	peerNetwork.impair(i.bothWays(leader), impairment{cut: true})
	i.outlastCut(leader, writesDuringSlowCut)
}

// delayAcknowledgments lets followers acknowledge writes long before the leader learns that they are committed.
func (i injector) delayAcknowledgments() {
	peerNetwork.impair(i.inbound(i.cluster.leader()), impairment{logDelay: 100 * time.Millisecond})
	i.cluster.awaitWrites(writesBetweenFaults)
	peerNetwork.heal()
}

func (i injector) throttle() {
	peerNetwork.impair(links(i.cluster, i.cluster), impairment{bitsPerSecond: lowestBandwidth})
	i.cluster.awaitWrites(writesBetweenFaults)
	peerNetwork.heal()
}

// timeRead measures one linearizable read.
func (m *member) timeRead(timeout time.Duration) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	start := time.Now()
	_, err := m.kv.Range(ctx, &pb.RangeRequest{Key: []byte("probe")})
	return time.Since(start), err
}
