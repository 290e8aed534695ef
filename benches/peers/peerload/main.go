// Command peerload generates the loads of ../compare.py for which wrk and valkey-benchmark do not suffice.
//
// It prints "ready" after the set-up, and then the number of operations and the seconds that they took.
package main

import (
	"flag"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

const keys = 1000

var (
	system   = flag.String("system", "revgate", "revgate or nats")
	address  = flag.String("address", "", "HOST:PORT of the server")
	sockets  = flag.String("sockets", "", "HOST:PORT for WebSockets")
	load     = flag.String("load", "put", "put, get, fan-out or resume")
	clients  = flag.Int("clients", 1, "number of clients that put or get")
	watchers = flag.Int("watchers", 1000, "number of WebSockets")
	history  = flag.Int("history", 5000, "number of revisions across which watches resume")
	duration = flag.Duration("duration", 2*time.Second, "length of the measurement")
)

// A client has its own connection. A key consists of a folder and a name.
type client interface {
	put(folder string, name int)
	get(folder string, name int)
}

type store interface {
	connect() client
	// watch opens a WebSocket for the puts in a folder after a revision, or for new ones if the revision is 0.
	// next waits for a put, and returns false if the socket has ended.
	watch(folder string, after int) (next func() bool, stop func())
}

func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

// inParallel runs work for the numbers below count, and waits for all.
func inParallel(count int, work func(number int)) {
	var group sync.WaitGroup
	for number := range count {
		group.Go(func() { work(number) })
	}
	group.Wait()
}

// measure repeats a step in count goroutines for the duration, and prints the result.
func measure(count int, step func(goroutine int), operations *atomic.Int64) {
	fmt.Println("ready")
	began := time.Now()
	inParallel(count, func(goroutine int) {
		for time.Since(began) < *duration {
			step(goroutine)
		}
	})
	fmt.Println(operations.Load(), time.Since(began).Seconds())
}

func connectAll(server store) []client {
	all := make([]client, *clients)
	for number := range all {
		all[number] = server.connect()
	}
	return all
}

func requests(server store, send func(client, string, int)) {
	all := connectAll(server)
	var sent atomic.Int64
	measure(len(all), func(number int) { send(all[number], "k", int(sent.Add(1))%keys) }, &sent)
}

// fanOut counts deliveries. The writers run no further ahead of the watchers than there are writers.
func fanOut(server store) {
	var sent, delivered atomic.Int64
	for range *watchers {
		next, _ := server.watch("f", 0)
		go func() {
			for next() {
				delivered.Add(1)
			}
			panic("a watch has ended")
		}()
	}
	all, perPut := connectAll(server), int64(*watchers)
	measure(len(all), func(number int) {
		if sent.Load()*perPut-delivered.Load() >= int64(len(all))*perPut {
			time.Sleep(200 * time.Microsecond)
			return
		}
		all[number].put("f", int(sent.Add(1))%keys)
	}, &delivered)
}

// resume counts watches that connect at once, each at its own revision, and receive the one put in their folder.
// The store must be new, because the revisions count from its start.
func resume(server store) {
	all := connectAll(server)
	folder := func(watcher int) string { return fmt.Sprint("q", watcher) }
	inParallel(len(all), func(number int) {
		for name := number; name < *history; name += len(all) {
			all[number].put("busy", name%keys)
		}
	})
	inParallel(len(all), func(number int) {
		for watcher := number; watcher < *watchers; watcher += len(all) {
			all[number].put(folder(watcher), 0)
		}
	})
	var resumed atomic.Int64
	measure(1, func(int) {
		inParallel(*watchers, func(watcher int) {
			next, stop := server.watch(folder(watcher), 1 + watcher**history / *watchers)
			defer stop()
			if !next() {
				panic("a watch has ended without its put")
			}
			resumed.Add(1)
		})
	}, &resumed)
}

func main() {
	flag.Parse()
	var server store = revgate{}
	if *system == "nats" {
		server = newNats()
	}
	switch *load {
	case "put":
		requests(server, client.put)
	case "get":
		writer := server.connect()
		for name := range keys {
			writer.put("k", name)
		}
		requests(server, client.get)
	case "fan-out":
		fanOut(server)
	case "resume":
		resume(server)
	default:
		panic("unknown load " + *load)
	}
}
