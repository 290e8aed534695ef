// Elects a leader among all processes that run this program. Only the leader works; if it ends or fails, the next one
// takes over.
//
//	go run . NAME
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: go run . NAME")
	}
	server := os.Getenv("REVGATE_ENDPOINT")
	if server == "" {
		server = "http://localhost:2379"
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, server, os.Args[1]); err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}

// run works as the leader each time that this process is elected, until ctx ends.
func run(ctx context.Context, server, name string) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{server}, DialTimeout: 5 * time.Second})
	if err != nil {
		return err
	}
	defer client.Close()
	for ctx.Err() == nil {
		if err := campaign(ctx, client, name); err != nil && ctx.Err() == nil {
			log.Println("the campaign has failed, trying again:", err)
			time.Sleep(time.Second)
		}
	}
	return nil
}

// campaign waits until this process is elected, and works for one term.
func campaign(ctx context.Context, client *clientv3.Client, name string) error {
	// If this process fails, its lease expires, and another one is elected.
	const ttlSeconds = 10
	lease, err := client.Grant(ctx, ttlSeconds)
	if err != nil {
		return err
	}
	// The session renews the lease.
	session, err := concurrency.NewSession(client, concurrency.WithLease(lease.ID), concurrency.WithTTL(ttlSeconds))
	if err != nil {
		return err
	}
	defer session.Close() // Resigns, because it revokes the lease.
	if err := concurrency.NewElection(session, "example-election").Campaign(ctx, name); err != nil {
		return err
	}
	work(ctx, session.Done(), name)
	return nil
}

// work runs until ctx ends or the leadership is lost.
func work(ctx context.Context, lost <-chan struct{}, name string) {
	fmt.Println(name, "is the leader")
	select { // Replace this by the work of the leader.
	case <-ctx.Done():
	case <-lost:
		fmt.Println(name, "lost the leadership")
	}
}
