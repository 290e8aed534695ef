package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/gorilla/websocket"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	bucketName = "b"
	// The longest history of a key that NATS KV allows.
	natsHistory = 64
)

var value = bytes.Repeat([]byte("v"), 256)

type revgate struct{ http *http.Client }

func (revgate) connect() client { return revgate{&http.Client{Transport: &http.Transport{}}} }

func (r revgate) send(method, folder string, name int, body []byte) {
	url := fmt.Sprint("http://", *address, "/kv/", folder, "/", name)
	response := must(r.http.Do(must(http.NewRequest(method, url, bytes.NewReader(body)))))
	defer response.Body.Close()
	if text := must(io.ReadAll(response.Body)); response.StatusCode >= http.StatusMultipleChoices {
		panic(string(text))
	}
}

func (r revgate) put(folder string, name int) { r.send(http.MethodPut, folder, name, value) }
func (r revgate) get(folder string, name int) { r.send(http.MethodGet, folder, name, nil) }

func (revgate) watch(folder string, after int) (func() bool, func()) {
	url := fmt.Sprint("ws://", *sockets, "/kv/", folder, "/?watch")
	if after > 0 {
		url += fmt.Sprint("&since=", after)
	}
	socket, _, err := websocket.DefaultDialer.Dial(url, nil)
	must(socket, err)
	next := func() bool {
		for {
			_, text, err := socket.ReadMessage()
			if err != nil || bytes.HasPrefix(text, []byte(`{"type":"put"`)) {
				return err == nil
			}
		}
	}
	return next, func() { socket.Close() }
}

type natsKV struct{ bucket jetstream.KeyValue }

func dialNats(url string) (*nats.Conn, jetstream.JetStream) {
	connection := must(nats.Connect(url, nats.Timeout(time.Minute)))
	return connection, must(jetstream.New(connection, jetstream.WithDefaultTimeout(time.Minute)))
}

func newNats() natsKV {
	_, streams := dialNats(*address)
	config := jetstream.KeyValueConfig{Bucket: bucketName, History: natsHistory}
	return natsKV{must(streams.CreateOrUpdateKeyValue(context.Background(), config))}
}

func (natsKV) connect() client {
	_, streams := dialNats(*address)
	return natsKV{must(streams.KeyValue(context.Background(), bucketName))}
}

func (n natsKV) put(folder string, name int) {
	must(n.bucket.Put(context.Background(), fmt.Sprint(folder, ".", name), value))
}

func (n natsKV) get(folder string, name int) {
	must(n.bucket.Get(context.Background(), fmt.Sprint(folder, ".", name)))
}

func (natsKV) watch(folder string, after int) (func() bool, func()) {
	connection, streams := dialNats("ws://" + *sockets)
	start := jetstream.UpdatesOnly()
	if after > 0 {
		start = jetstream.ResumeFromRevision(uint64(after) + 1)
	}
	bucket := must(streams.KeyValue(context.Background(), bucketName))
	watch := must(bucket.Watch(context.Background(), folder+".*", start))
	next := func() bool {
		for entry := range watch.Updates() {
			// A nil entry marks the end of the history.
			if entry != nil {
				return true
			}
		}
		return false
	}
	stop := func() {
		must(watch, watch.Stop())
		connection.Close()
	}
	return next, stop
}
