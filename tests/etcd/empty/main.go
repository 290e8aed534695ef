// Command empty serves Put, Range and Watch without a store, as the limit for the rows of benches/grpc/rows.py.
// It ignores the contents of puts, and encodes its responses in advance.
package main

import (
	"flag"
	"log"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// A fixed flow control window avoids the pings with which gRPC estimates the bandwidth.
const windowBytes = 4 << 20

var header = &pb.ResponseHeader{ClusterId: 1, MemberId: 1, Revision: 1, RaftTerm: 1}

// A codec that sends encoded messages without a copy, and skips requests that have no destination.
type codec struct{}

func (codec) Name() string { return "proto" }

func (codec) Marshal(message any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(message.([]byte))}, nil
}

func (codec) Unmarshal(data mem.BufferSlice, message any) error {
	if message == nil {
		return nil
	}
	return proto.Unmarshal(data.Materialize(), message.(proto.Message))
}

type watcher struct {
	stream grpc.ServerStream
	// Encoded response without events.
	head []byte
}

type service struct {
	put, get, list []byte
	// Number of puts that the watchers have not received.
	pending  atomic.Int64
	notifier sync.Once
	wake     chan struct{}
	// Lock for the watchers, and for sending on their streams.
	mutex    sync.Mutex
	watchers []watcher
}

func (s *service) handle(_ any, stream grpc.ServerStream) error {
	switch method, _ := grpc.MethodFromServerStream(stream); method {
	case "/etcdserverpb.Watch/Watch":
		return s.watch(stream)
	case "/etcdserverpb.KV/Range":
		var request pb.RangeRequest
		if err := stream.RecvMsg(&request); err != nil {
			return err
		}
		if len(request.RangeEnd) > 0 {
			return stream.SendMsg(s.list)
		}
		return stream.SendMsg(s.get)
	default:
		if err := stream.RecvMsg(nil); err != nil {
			return err
		}
		s.pending.Add(1)
		select {
		case s.wake <- struct{}{}:
		default:
		}
		return stream.SendMsg(s.put)
	}
}

// Sends all pending events to each watcher in one response, and removes the watchers of closed streams.
func (s *service) notify() {
	event := encode(&pb.WatchResponse{Events: []*mvccpb.Event{{Kv: record(4)}}})
	for range s.wake {
		events := slices.Repeat(event, int(s.pending.Swap(0)))
		if len(events) == 0 {
			continue
		}
		s.mutex.Lock()
		// Protobuf merges concatenated messages.
		s.watchers = slices.DeleteFunc(s.watchers, func(w watcher) bool { return w.stream.SendMsg(slices.Concat(w.head, events)) != nil })
		s.mutex.Unlock()
	}
}

func (s *service) watch(stream grpc.ServerStream) error {
	s.notifier.Do(func() { go s.notify() })
	for id := int64(0); ; id++ {
		var request pb.WatchRequest
		if err := stream.RecvMsg(&request); err != nil {
			return err
		}
		if request.GetCreateRequest() == nil {
			continue
		}
		head := encode(&pb.WatchResponse{Header: header, WatchId: id})
		s.mutex.Lock()
		s.watchers = append(s.watchers, watcher{stream, head})
		err := stream.SendMsg(encode(&pb.WatchResponse{Header: header, WatchId: id, Created: true}))
		s.mutex.Unlock()
		if err != nil {
			return err
		}
	}
}

func record(valueBytes int) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{Key: make([]byte, 32), Value: make([]byte, valueBytes), CreateRevision: 1, ModRevision: 1, Version: 1}
}

func rangeResponse(count, valueBytes int) []byte {
	records := slices.Repeat([]*mvccpb.KeyValue{record(valueBytes)}, count)
	return encode(&pb.RangeResponse{Header: header, Kvs: records, Count: int64(count)})
}

func encode(message proto.Message) []byte { return must(proto.Marshal(message)) }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	var tls transport.TLSInfo
	address := flag.String("listen", "127.0.0.1:0", "address for clients")
	objects := flag.Int("objects", 0, "number of values of 4 KiB in a list")
	flag.StringVar(&tls.CertFile, "cert", "", "certificate of the server")
	flag.StringVar(&tls.KeyFile, "key", "", "key of the certificate")
	flag.StringVar(&tls.TrustedCAFile, "cacert", "", "CA of the clients")
	flag.Parse()

	s := service{put: encode(&pb.PutResponse{Header: header}), get: rangeResponse(1, 256), list: rangeResponse(*objects, 4096)}
	s.wake = make(chan struct{}, 1)
	options := []grpc.ServerOption{
		grpc.ForceServerCodecV2(codec{}), grpc.UnknownServiceHandler(s.handle), grpc.NumStreamWorkers(64),
		grpc.StaticStreamWindowSize(windowBytes), grpc.StaticConnWindowSize(windowBytes),
	}
	if !tls.Empty() {
		options = append(options, grpc.Creds(credentials.NewTLS(must(tls.ServerConfig()))))
	}
	listener := must(net.Listen("tcp", *address))
	log.Print("listening")
	log.Fatal(grpc.NewServer(options...).Serve(listener))
}
