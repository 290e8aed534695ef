package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
)

// A member is a server process, with clients whose requests are not recorded.
type member struct {
	name, endpoint string
	// The member listens on peerAddress and advertises proxyAddress.
	peerAddress, proxyAddress string
	initialCluster            string
	kv                        pb.KVClient
	maintenance               pb.MaintenanceClient
	process                   *os.Process
	killed                    atomic.Bool
	exited                    chan struct{}
}

// A group is a cluster or some of its members.
type group []*member

func startCluster(size int) (cluster group) {
	check(os.MkdirAll(*roundDir, 0o755))
	var peers []string
	for i := range size {
		m := newMember(i + 1)
		cluster = append(cluster, m)
		peers = append(peers, m.name+"=http://"+m.proxyAddress)
	}
	for _, m := range cluster {
		m.initialCluster = strings.Join(peers, ",")
	}
	cluster.start()
	cluster.awaitRevision(1)
	return cluster
}

// address returns a loopback address that is unique to this process. The ports are below the ephemeral range, so they
// stay free while a member is down.
func address(port int) string {
	pid := os.Getpid()
	return fmt.Sprintf("127.%d.%d.%d:%d", 64+pid>>16, pid>>8&255, pid&255, port)
}

func newMember(number int) *member {
	endpoint := address(26100 + number)
	reconnect := backoff.Config{BaseDelay: pollInterval, Multiplier: 1, MaxDelay: pollInterval}
	connection := must(grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: attemptTimeout})))
	return &member{
		name:         fmt.Sprint("m", number),
		endpoint:     "http://" + endpoint,
		peerAddress:  address(26200 + number),
		proxyAddress: address(26300 + number),
		kv:           pb.NewKVClient(connection),
		maintenance:  pb.NewMaintenanceClient(connection),
	}
}

func (m *member) arguments() []string {
	flags := []string{
		"--name", m.name, "--data-dir", filepath.Join(*roundDir, m.name+".data"),
		"--listen-client-urls", m.endpoint, "--advertise-client-urls", m.endpoint,
		"--listen-peer-urls", "http://" + m.peerAddress, "--initial-advertise-peer-urls", "http://" + m.proxyAddress,
		"--initial-cluster", m.initialCluster,
		"--max-wals=0", // The validation needs the whole log.
		"--watch-progress-notify-interval=100ms",
		"--compaction-batch-limit=10",
	}
	if *original {
		return flags
	}
	return append([]string{"serve"}, flags...)
}

func (m *member) start(flags ...string) {
	output := must(os.OpenFile(filepath.Join(*roundDir, m.name+".log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644))
	defer output.Close()
	command := exec.Command(*binary, append(m.arguments(), flags...)...)
	command.Stdout, command.Stderr = output, output
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(command.Start())
	log.Printf("%s started", m.name)
	m.process, m.exited = command.Process, make(chan struct{})
	m.killed.Store(false)
	proxy := peerNetwork.attach(m, command.Process.Pid)
	go func() {
		if err := command.Wait(); !m.killed.Load() {
			fatalf("%s exited unexpectedly: %v", m.name, err)
		}
		check(proxy.Close())
		close(m.exited)
	}()
}

func (m *member) signal(signal syscall.Signal) {
	check(m.process.Signal(signal))
	log.Printf("%s %v", m.name, signal)
}

func (g group) start(flags ...string) {
	for _, m := range g {
		m.start(flags...)
	}
}

func (g group) kill() {
	for _, m := range g {
		m.killed.Store(true)
		m.signal(syscall.SIGKILL)
	}
	for _, m := range g {
		<-m.exited
	}
}

func (g group) endpoints() (endpoints []string) {
	for _, m := range g {
		endpoints = append(endpoints, m.endpoint)
	}
	return endpoints
}

func (g group) without(excluded *member) group {
	return slices.DeleteFunc(slices.Clone(g), func(m *member) bool { return m == excluded })
}

func (g group) random() *member { return g[rand.IntN(len(g))] }

func (g group) follower() *member { return g.without(g.leader()).random() }

func (g group) leader() (leader *member) {
	await("a leader", func(ctx context.Context) error {
		for _, m := range g {
			status, err := m.maintenance.Status(ctx, &pb.StatusRequest{})
			if err == nil && status.Leader == status.Header.MemberId {
				leader = m
				return nil
			}
		}
		return errors.New("no member is the leader")
	})
	return leader
}

// awaitRevision waits until each member serves linearizable reads at the minimum revision or later. It returns the
// last revision that it read.
func (g group) awaitRevision(minimum int64) (revision int64) {
	for _, m := range g {
		await(fmt.Sprintf("revision %d on %s", minimum, m.name), func(ctx context.Context) error {
			response, err := m.kv.Range(ctx, &pb.RangeRequest{Key: []byte("probe")})
			if revision = response.GetHeader().GetRevision(); err == nil && revision < minimum {
				return fmt.Errorf("too few writes succeed: the revision is %d", revision)
			}
			return err
		})
	}
	return revision
}

// awaitWrites waits until the traffic has added `count` revisions. Each step has its own timeout, so a slow machine
// fails only if it makes almost no progress.
func (g group) awaitWrites(count int64) {
	const step = 10
	revision := g.awaitRevision(1)
	for target := revision + count; revision < target; {
		revision = g.awaitRevision(revision + step)
	}
}

// awaitEqualHashes compares the members' key histories. They can differ until the last compaction has finished.
func (g group) awaitEqualHashes() {
	await("equal hashes", func(ctx context.Context) error {
		var hashes []string
		for _, m := range g {
			response, err := m.maintenance.HashKV(ctx, &pb.HashKVRequest{})
			if err != nil {
				return err
			}
			hashes = append(hashes, fmt.Sprintf("%d..%d:%x", response.CompactRevision, response.Header.Revision, response.Hash))
		}
		if slices.Min(hashes) != slices.Max(hashes) {
			return fmt.Errorf("member hashes differ: %v", hashes)
		}
		return nil
	})
}
