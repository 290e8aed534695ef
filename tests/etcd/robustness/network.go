package main

import (
	"bytes"
	byteorder "encoding/binary"
	"errors"
	"fmt"
	"log"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Small, so that the connections of a throttled link take turns.
	chunkBytes     = 8 << 10
	chunksInFlight = 256
	// The first bytes of a connection on which a leader sends entries.
	logPreface = "revgate/1 log"
)

// A link is one direction between two members.
type link struct{ from, to *member }

// An impairment is the condition of a link. The zero value is a healthy link.
type impairment struct {
	// True if no bytes pass. They arrive after the cut, as TCP retransmits lost packets.
	cut bool
	// True if connections that the sender opens are closed, as by a firewall. The receiver's connections work.
	rejected      bool
	delay         time.Duration
	bitsPerSecond int
	// Delay only on connections for entries. Heartbeats and reads overtake them.
	logDelay time.Duration
}

// A network is a TCP proxy for all traffic between members.
//
// etcd's pkg/proxy cannot replace it. That proxy does not know the caller, so it cannot isolate a member. It also has no
// bandwidth limit, and it stops reading during a delay, so that the delays of consecutive messages add up.
type network struct {
	mutex       sync.Mutex
	changed     *sync.Cond
	impairments map[link]impairment
	busyUntil   map[link]time.Time
	// Open connections, with the link from the member that opened each.
	connections map[net.Conn]link
	processes   map[*member]int
	// Number of chunks and connections that the current impairments have affected.
	affected int
}

type chunk struct {
	data    []byte
	arrival time.Time
}

var peerNetwork = newNetwork()

func newNetwork() *network {
	n := &network{busyUntil: map[link]time.Time{}, connections: map[net.Conn]link{}, processes: map[*member]int{}}
	n.changed = sync.NewCond(&n.mutex)
	return n
}

// links returns the links from each sender to each other receiver.
func links(senders, receivers group) (all []link) {
	for _, from := range senders {
		for _, to := range receivers.without(from) {
			all = append(all, link{from, to})
		}
	}
	return all
}

// impair applies an impairment until heal is called.
func (n *network) impair(targets []link, condition impairment) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.impairments == nil {
		n.impairments = map[link]impairment{}
	}
	for _, l := range targets {
		log.Printf("link from %s to %s impaired: %+v", l.from.name, l.to.name, condition)
		n.impairments[l] = condition
	}
	for connection, l := range n.connections {
		if n.impairments[l].rejected {
			n.affected++
			connection.Close()
		}
	}
	n.changed.Broadcast()
}

// heal ends all impairments. It fails the round if they had no effect.
func (n *network) heal() {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.affected == 0 {
		fatalf("the network fault affected no traffic")
	}
	log.Printf("network healed, %d chunks and connections were affected", n.affected)
	n.impairments, n.affected = nil, 0
	clear(n.busyUntil)
	n.changed.Broadcast()
}

// attach forwards the advertised peer address of a started member. The caller closes the listener when the member
// exits, so that its peers see refused connections.
func (n *network) attach(m *member, pid int) net.Listener {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.processes[m] = pid
	listener := must(net.Listen("tcp", m.proxyAddress))
	go func() {
		for {
			connection, err := listener.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			}
			check(err)
			go n.serve(connection, m)
		}
	}()
	return listener
}

func (n *network) serve(incoming net.Conn, target *member) {
	defer incoming.Close()
	caller := n.caller(incoming)
	if caller == nil {
		return // The caller has exited or closed the connection.
	}
	forward := link{caller, target}
	if !n.admit(incoming, forward) {
		return
	}
	defer n.remove(incoming)
	outgoing, err := net.Dial("tcp", target.peerAddress)
	if err != nil {
		return
	}
	var isLog atomic.Bool
	go n.relay(outgoing, incoming, link{target, caller}, &isLog)
	n.relay(incoming, outgoing, forward, &isLog)
}

func (n *network) admit(connection net.Conn, l link) bool {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.impairments[l].rejected {
		n.affected++
		return false
	}
	n.connections[connection] = l
	return true
}

func (n *network) remove(connection net.Conn) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	delete(n.connections, connection)
}

// relay copies one direction of a connection. The end of the stream is delayed and cut like data.
func (n *network) relay(source, destination net.Conn, l link, isLog *atomic.Bool) {
	inFlight := make(chan chunk, chunksInFlight)
	go func() {
		defer close(inFlight)
		buffer := make([]byte, chunkBytes)
		for {
			length, err := source.Read(buffer)
			if bytes.HasPrefix(buffer[:length], []byte(logPreface)) {
				isLog.Store(true)
			}
			sent, arrival := n.schedule(l, length, isLog.Load())
			time.Sleep(time.Until(sent))
			inFlight <- chunk{bytes.Clone(buffer[:length]), arrival}
			if err != nil {
				return
			}
		}
	}()
	for next := range inFlight {
		time.Sleep(time.Until(next.arrival))
		n.awaitUncut(l)
		// After a failed write, the relay of the other direction closes the source, which ends this loop.
		_, _ = destination.Write(next.data)
	}
	destination.Close()
}

// schedule returns the times at which a chunk has left the sender and reaches the receiver. All connections of a link
// share its bandwidth.
func (n *network) schedule(l link, length int, isLog bool) (sent, arrival time.Time) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	condition, sent := n.impairments[l], time.Now()
	if condition != (impairment{}) {
		n.affected++
	}
	if condition.bitsPerSecond > 0 {
		if n.busyUntil[l].After(sent) {
			sent = n.busyUntil[l]
		}
		sent = sent.Add(time.Duration(length*8) * time.Second / time.Duration(condition.bitsPerSecond))
		n.busyUntil[l] = sent
	}
	if isLog {
		return sent, sent.Add(condition.delay + condition.logDelay)
	}
	return sent, sent.Add(condition.delay)
}

func (n *network) awaitUncut(l link) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for n.impairments[l].cut {
		n.changed.Wait()
	}
}

// caller returns the member that opened a connection, or nil. All members connect from the same IP address, so only
// the owner of the socket tells them apart.
func (n *network) caller(connection net.Conn) *member {
	socket := "socket:[" + remoteInode(connection) + "]"
	n.mutex.Lock()
	processes := maps.Clone(n.processes)
	n.mutex.Unlock()
	for m, pid := range processes {
		for _, descriptor := range must(filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))) {
			if target, _ := os.Readlink(descriptor); target == socket {
				return m
			}
		}
	}
	return nil
}

// remoteInode returns the inode of the socket at the other end of a local connection, or "" if that socket is closed.
func remoteInode(connection net.Conn) string {
	const localColumn, remoteColumn, inodeColumn = 1, 2, 9
	local, remote := procAddress(connection.RemoteAddr()), procAddress(connection.LocalAddr())
	// A read of the table can skip rows while other sockets close.
	for range 3 {
		for row := range strings.Lines(string(must(os.ReadFile("/proc/net/tcp")))) {
			if columns := strings.Fields(row); columns[localColumn] == local && columns[remoteColumn] == remote {
				return columns[inodeColumn]
			}
		}
	}
	return ""
}

func procAddress(address net.Addr) string {
	tcp := address.(*net.TCPAddr)
	return fmt.Sprintf("%08X:%04X", byteorder.NativeEndian.Uint32(tcp.IP.To4()), tcp.Port)
}
