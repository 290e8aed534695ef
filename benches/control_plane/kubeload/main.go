// kubeload sends a store the requests of the API servers of a large Kubernetes cluster. benches/CONTROL_PLANE.md has the model.
//
// It prints "begin" after the fill, "end" after the load, and then its figures as one line of JSON. SIGINT ends the load early.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	endpoints = flag.String("endpoints", "", "one for each API server, with commas")
	nodes     = flag.Int("nodes", 5000, "nodes, which set the rates of leases and status writes")
	stored    = flag.Int("stored-nodes", 1000, "Node objects that exist")
	pods      = flag.Int("pods", 10000, "pods that exist")
	podBytes  = flag.Int("pod-bytes", 15000, "size of a pod")
	churn     = flag.Float64("churn", 50, "pods replaced each second, with eight writes and six events each")
	seconds   = flag.Int("seconds", 40, "duration of the load; 0 only fills the store")
	period    = flag.Int("compact", 10, "seconds between compactions")
	encrypted = flag.Bool("encrypted", false, "values that do not compress")
	failover  = flag.Bool("failover", false, "each API server uses all endpoints, and repeats a write that fails")
	cacert    = flag.String("cacert", "", "file with the authority of https endpoints")
	cert      = flag.String("cert", "", "file with the certificate of the client")
	certKey   = flag.String("key", "", "file with the key of that certificate")
	ctx       = context.Background()
	pool      []byte
	mu        sync.Mutex
	times     = map[string][]time.Duration{}
	written   atomic.Int64
	writes    atomic.Int64
	failures  atomic.Int64
	retries   atomic.Int64
	lost      atomic.Int64
)

// With -failover, a call has this number of attempts.
const attemptsMax = 3

// makePool returns the bytes from which all values are cut. One value compresses to about a quarter, as pods do in
// etcd's issue 22332. Values share only their vocabulary, so a large window gains little.
func makePool() []byte {
	const size = 96 << 20
	chance := rand.New(rand.NewSource(1))
	bytes := make([]byte, 0, size+200)
	if *encrypted {
		chance.Read(bytes[:size])
		return bytes[:size]
	}
	words := strings.Fields(`metadata labels annotations containers env valueFrom fieldRef resources limits requests
		volumeMounts mountPath securityContext readinessProbe httpGet conditions lastTransitionTime ownerReferences`)
	phrases := make([]string, 60)
	for i := range phrases {
		word := func() string { return words[chance.Intn(len(words))] }
		phrases[i] = fmt.Sprintf(`"f:%s":{".":{},"f:%s":{}},`, word(), word())
	}
	for len(bytes) < size {
		bytes = fmt.Appendf(bytes, "%s%016x", phrases[chance.Intn(len(phrases))], chance.Uint64())
	}
	return bytes
}

func randomValue(size int) string {
	at := rand.Intn(len(pool) - size)
	return string(pool[at : at+size])
}

func record(name string, began time.Time) {
	took := time.Since(began)
	mu.Lock()
	times[name] = append(times[name], took)
	mu.Unlock()
}

func recordWrite(began time.Time, size int) {
	record("write", began)
	writes.Add(1)
	written.Add(int64(size))
}

func failed(err error) bool {
	if err != nil && failures.Add(1) < 4 {
		fmt.Fprintln(os.Stderr, "error:", err)
	}
	return err != nil
}

// attempt makes a call, and returns true if it succeeds.
func attempt(call func() error) bool {
	err := call()
	for attempts := 1; err != nil && *failover && attempts < attemptsMax; attempts++ {
		retries.Add(1)
		time.Sleep(100 * time.Millisecond)
		err = call()
	}
	return !failed(err)
}

// A cache is the connection and the watch of one API server for one resource.
type cache struct {
	client  *etcd.Client
	prefix  string
	waiting atomic.Int64
	seen    int64
	changed *sync.Cond
}

func connect(endpoint string) *etcd.Client {
	config := etcd.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()}
	if *failover {
		config.Endpoints = strings.Split(*endpoints, ",")
	}
	if *cacert != "" {
		var err error
		files := transport.TLSInfo{TrustedCAFile: *cacert, CertFile: *cert, KeyFile: *certKey}
		if config.TLS, err = files.ClientConfig(); err != nil {
			panic(err)
		}
	}
	client, err := etcd.New(config)
	if err != nil {
		panic(err)
	}
	return client
}

func newCache(endpoint, resource string) *cache {
	return &cache{client: connect(endpoint), prefix: "/registry/" + resource + "/", changed: sync.NewCond(&sync.Mutex{})}
}

func (c *cache) revision() (int64, error) {
	response, err := c.client.Get(ctx, strings.TrimSuffix(c.prefix, "/"))
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

func (c *cache) reach(revision int64) {
	c.changed.L.Lock()
	c.seen = max(c.seen, revision)
	c.changed.L.Unlock()
	c.changed.Broadcast()
}

func (c *cache) watch() {
	watchCtx := etcd.WithRequireLeader(ctx)
	open := func() etcd.WatchChan {
		for {
			if revision, err := c.revision(); !failed(err) {
				c.reach(revision)
				return c.client.Watch(watchCtx, c.prefix, etcd.WithPrefix(), etcd.WithPrevKV(), etcd.WithProgressNotify(), etcd.WithRev(revision+1))
			}
		}
	}
	stream := open()
	go func() {
		for ; ; stream = open() {
			for response := range stream {
				if n := len(response.Events); n > 0 {
					c.reach(response.Events[n-1].Kv.ModRevision)
				} else if response.IsProgressNotify() {
					c.reach(response.Header.Revision)
				}
			}
			lost.Add(1) // A real API server would list the whole resource again.
		}
	}()
	go func() {
		for range time.Tick(100 * time.Millisecond) {
			if c.waiting.Load() > 0 {
				c.client.RequestProgress(watchCtx)
			}
		}
	}()
}

// list is a consistent list from the cache: the store's revision, then the wait for the watch.
func (c *cache) list() {
	began := time.Now()
	var revision int64
	if !attempt(func() (err error) { revision, err = c.revision(); return }) {
		return
	}
	c.waiting.Add(1)
	c.changed.L.Lock()
	for c.seen < revision {
		c.changed.Wait()
	}
	c.changed.L.Unlock()
	c.waiting.Add(-1)
	record("list", began)
}

// write creates, updates or, with size 0, deletes an object. It returns the object's revision.
func (c *cache) write(name string, revision int64, size int, options ...etcd.OpOption) int64 {
	key := c.prefix + name
	op := etcd.OpDelete(key)
	if size > 0 {
		op = etcd.OpPut(key, randomValue(size), options...)
	}
	txn := c.client.Txn(ctx).If(etcd.Compare(etcd.ModRevision(key), "=", revision)).Then(op)
	if revision != 0 {
		txn = txn.Else(etcd.OpGet(key))
	}
	began := time.Now()
	var response *etcd.TxnResponse
	if !attempt(func() (err error) { response, err = txn.Commit(); return }) {
		return revision
	}
	if !response.Succeeded { // An earlier write that timed out has happened.
		if len(response.Responses) > 0 && len(response.Responses[0].GetResponseRange().Kvs) > 0 {
			return response.Responses[0].GetResponseRange().Kvs[0].ModRevision
		}
		return 0
	}
	recordWrite(began, size)
	return response.Header.Revision
}

type object struct {
	name     string
	revision int64
}

func fill(c *cache, count, size int, format string) chan object {
	all := make(chan object, count)
	var next atomic.Int64
	var group sync.WaitGroup
	for range 64 {
		group.Go(func() {
			for i := next.Add(1); i <= int64(count); i = next.Add(1) {
				name := fmt.Sprintf(format, i%50, rand.Uint64())
				all <- object{name, c.write(name, 0, size)}
			}
		})
	}
	group.Wait()
	return all
}

// eventLease gives each 1,000 events one lease, which outlives two compactions.
type eventLease struct {
	sync.Mutex
	id       etcd.LeaseID
	attached int
}

func (l *eventLease) next(client *etcd.Client) etcd.LeaseID {
	l.Lock()
	defer l.Unlock()
	if l.attached%1000 == 0 {
		attempt(func() error {
			granted, err := client.Grant(ctx, int64(max(60, 2**period)))
			if err == nil {
				l.id = granted.ID
			}
			return err
		})
	}
	l.attached++
	return l.id
}

// begin discards the figures of the fill, and returns the start of the load.
func begin() time.Time {
	clear(times)
	writes.Store(0)
	written.Store(0)
	fmt.Println("begin")
	return time.Now()
}

func report(took time.Duration) {
	figures := map[string]any{"seconds": took.Seconds(), "writes": writes.Load(), "bytes": written.Load(), "failures": failures.Load(), "retries": retries.Load(), "lost_watches": lost.Load()}
	for name, list := range times {
		slices.Sort(list)
		at := func(share float64) int64 { return list[int(share*float64(len(list)-1))].Milliseconds() }
		figures[name+"_ms"] = map[string]int64{"p50": at(.5), "p99": at(.99), "max": at(1)}
	}
	line, _ := json.Marshal(figures)
	fmt.Printf("end\n%s\n", line)
}

func main() {
	flag.Parse()
	pool = makePool()
	urls := strings.Split(*endpoints, ",")
	if *writers > 0 {
		runWriters(urls)
		return
	}
	caches := map[string][]*cache{}
	for _, resource := range []string{"leases", "minions", "pods", "events", "configmaps"} {
		for _, url := range urls {
			caches[resource] = append(caches[resource], newCache(url, resource))
		}
	}
	pick := func(resource string) *cache { return caches[resource][rand.Intn(len(urls))] }
	began := time.Now()
	leases := fill(pick("leases"), *nodes, 485, "kube-node-lease/node-%d-%x")
	minions := fill(pick("minions"), *stored, 20000, "node-%d-%x")
	running := fill(pick("pods"), *pods, *podBytes, "namespace-%d/web-%x")
	if *seconds == 0 {
		report(time.Since(began))
		return
	}
	for resource, list := range caches {
		for _, c := range list {
			if resource != "events" {
				c.watch()
			}
		}
	}
	began = begin()
	end := began.Add(time.Duration(*seconds) * time.Second)

	interrupted, stop := signal.NotifyContext(ctx, os.Interrupt)
	defer stop()
	var group sync.WaitGroup
	every := func(rate float64, parallel int, work func()) {
		slots := make(chan struct{}, parallel)
		group.Go(func() {
			for i := 1.0; ; i++ {
				due := began.Add(time.Duration(i / rate * float64(time.Second)))
				if due.After(end) || time.Now().After(end) || interrupted.Err() != nil {
					return
				}
				time.Sleep(time.Until(due))
				slots <- struct{}{}
				group.Go(func() { work(); <-slots })
			}
		})
	}
	renew := func(resource string, all chan object, size int) func() {
		return func() {
			o := <-all
			all <- object{o.name, pick(resource).write(o.name, o.revision, size)}
		}
	}
	admin := pick("events").client
	var lease eventLease
	event := func(pod string) {
		pick("events").write(fmt.Sprintf("%s.%x", pod, time.Now().UnixNano()), 0, 700, etcd.WithLease(lease.next(admin)))
	}
	every(float64(*nodes)/10, 400, renew("leases", leases, 485))
	every(float64(*nodes)/300, 50, renew("minions", minions, 20000))
	every(*churn, 200, func() {
		old, c := <-running, pick("pods")
		for _, size := range []int{*podBytes, *podBytes, 0} {
			old.revision = c.write(old.name, old.revision, size)
		}
		event(old.name)
		o := object{name: fmt.Sprintf("namespace-%d/web-%x", rand.Intn(50), rand.Uint64())}
		for range 5 {
			o.revision = c.write(o.name, o.revision, *podBytes)
			event(o.name)
		}
		running <- o
	})
	every(10, 200, func() { pick("pods").list() })
	every(3, 50, func() { pick("configmaps").list() })
	var previous int64
	every(1/float64(*period), 1, func() {
		var revision int64
		if !attempt(func() (err error) { revision, err = pick("events").revision(); return }) {
			return
		}
		if previous != 0 {
			attempt(func() error {
				// An attempt that has failed may have compacted.
				if _, err := admin.Compact(ctx, previous); !errors.Is(err, rpctypes.ErrCompacted) {
					return err
				}
				return nil
			})
		}
		previous = revision
	})
	group.Wait()
	report(time.Since(began))
}
