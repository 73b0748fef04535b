// The program of member.py, on hashicorp/raft with its BoltDB store and mutual TLS.
//
// Usage: member DIRECTORY POSITION ADDRESS...
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"log"
	"math"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb"
)

const (
	pollInterval = 5 * time.Millisecond
	// The library's default of 64 entries for each message and sync would slow it down under this load.
	batchEntries = 512
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func checked[T any](value T, err error) T {
	check(err)
	return value
}

// checksums is the state machine. Like the class in member.py, it takes no snapshots.
type checksums struct {
	count        atomic.Uint64
	total, order uint64
}

func (c *checksums) Apply(entry *raft.Log) any {
	number := binary.BigEndian.Uint64(entry.Data)
	c.total += number + uint64(len(entry.Data))
	c.order = (c.order*31 + number) & 0xFFFFFF
	c.count.Add(1) // This comes last, so that a reader of the count also sees the sums.
	return number
}

func (c *checksums) Snapshot() (raft.FSMSnapshot, error) { return nil, errors.New("no snapshots") }

func (c *checksums) Restore(io.ReadCloser) error { return errors.New("no snapshots") }

// tlsLayer implements raft.StreamLayer.
type tlsLayer struct {
	net.Listener
	config *tls.Config
}

func (t tlsLayer) Dial(peer raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return tls.DialWithDialer(&net.Dialer{Timeout: timeout}, "tcp", string(peer), t.config)
}

func newTransport(directory, address string) raft.Transport {
	authority := x509.NewCertPool()
	authority.AppendCertsFromPEM(checked(os.ReadFile(filepath.Join(directory, "authority.pem"))))
	own := filepath.Join(directory, "member.pem")
	config := &tls.Config{
		Certificates: []tls.Certificate{checked(tls.LoadX509KeyPair(own, own))},
		RootCAs:      authority,
		ClientCAs:    authority,
		ClientAuth:   tls.RequireAndVerifyClientCert,
	}
	layer := tlsLayer{checked(tls.Listen("tcp", address, config)), config}
	return raft.NewNetworkTransport(layer, 3, time.Minute, os.Stderr)
}

type member struct {
	node      *raft.Raft
	machine   checksums
	directory string
}

func join(directory string, position int, addresses []string) *member {
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(strconv.Itoa(position))
	config.MaxAppendEntries = batchEntries
	config.SnapshotThreshold = math.MaxUint64
	config.LogLevel = "WARN"
	store := checked(raftboltdb.NewBoltStore(filepath.Join(directory, string(config.LocalID)+".db")))
	cache, snapshots := checked(raft.NewLogCache(batchEntries, store)), raft.NewDiscardSnapshotStore()
	transport := newTransport(directory, addresses[position])
	if !checked(raft.HasExistingState(store, store, snapshots)) {
		voters := make([]raft.Server, len(addresses))
		for at, address := range addresses {
			voters[at] = raft.Server{ID: raft.ServerID(strconv.Itoa(at)), Address: raft.ServerAddress(address)}
		}
		check(raft.BootstrapCluster(config, store, store, snapshots, transport, raft.Configuration{Servers: voters}))
	}
	m := &member{directory: directory}
	m.node = checked(raft.NewRaft(config, &m.machine, cache, store, snapshots, transport))
	return m
}

// request has the arguments of every operation in member.py.
type request struct {
	Op                                             string
	ID, First, Until, Size, Callers, Batch, Number uint64
}

func (m *member) execute(number uint64, filler []byte) {
	command := binary.BigEndian.AppendUint64(make([]byte, 0, 8+len(filler)), number)
	future := m.node.Apply(append(command, filler...), 0)
	check(future.Error())
	if future.Response() != number {
		log.Fatalf("command %d returned %v", number, future.Response())
	}
}

// load gives each command of a batch its own caller, because the library has no call for a batch.
func (m *member) load(r request) {
	filler := checked(os.ReadFile(filepath.Join(m.directory, "filler")))
	var next atomic.Uint64
	var running sync.WaitGroup
	next.Store(r.First)
	for caller := uint64(0); caller < r.Callers*r.Batch; caller++ {
		running.Add(1)
		go func() {
			for number := next.Add(1) - 1; number < r.Until; number = next.Add(1) - 1 {
				start := number * r.Size % (uint64(len(filler)) - r.Size)
				m.execute(number, filler[start:start+r.Size-8])
			}
			running.Done()
		}()
	}
	running.Wait()
}

func (m *member) answer(r request) any {
	switch r.Op {
	case "is_leader":
		return m.node.State() == raft.Leader
	case "checksums":
		for m.machine.count.Load() < r.Until {
			time.Sleep(pollInterval)
		}
		return []uint64{m.machine.count.Load(), m.machine.total, m.machine.order}
	case "take_over":
		for m.node.State() != raft.Leader {
			time.Sleep(pollInterval)
		}
		m.execute(r.Number, nil)
	case "load":
		m.load(r)
	default:
		log.Fatalf("unknown operation %q", r.Op)
	}
	return nil
}

func main() {
	m := join(os.Args[1], checked(strconv.Atoi(os.Args[2])), os.Args[3:])
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for input.More() {
		var r request
		check(input.Decode(&r))
		check(output.Encode(map[string]any{"event": "response", "id": r.ID, "result": m.answer(r)}))
	}
}
