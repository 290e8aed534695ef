package main

import (
	"flag"
	"fmt"
	"math/rand"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

var (
	writers    = flag.Int("writers", 0, "replaces the model: this many writers put new keys, and each waits for its response")
	valueBytes = flag.Int("value-bytes", 4096, "size of a value of -writers")
)

// The writers run for this time before they are measured, so that all connections are open.
const warmUp = 200 * time.Millisecond

// runWriters spreads the writers over one connection for each endpoint. Unlike in etcd's `benchmark` tool, each put has
// another value: a store that compresses its batches would write a repeated value only once.
func runWriters(urls []string) {
	var clients []*etcd.Client
	for _, url := range urls[:min(len(urls), *writers)] {
		clients = append(clients, connect(url))
	}
	putFor(clients, warmUp)
	began := begin()
	putFor(clients, time.Duration(*seconds)*time.Second)
	report(time.Since(began))
}

func putFor(clients []*etcd.Client, duration time.Duration) {
	end := time.Now().Add(duration)
	var group sync.WaitGroup
	for writer := range *writers {
		client := clients[writer%len(clients)]
		group.Go(func() {
			for time.Now().Before(end) {
				key, value := fmt.Sprintf("/registry/secrets/%016x", rand.Uint64()), randomValue(*valueBytes)
				began := time.Now()
				if _, err := client.Put(ctx, key, value); !failed(err) {
					recordWrite(began, len(value))
				}
			}
		})
	}
	group.Wait()
}
