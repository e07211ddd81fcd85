package traffic

import (
	"fmt"
	"net"
	"sync/atomic"

	"google.golang.org/grpc/mem"

	"github.com/flotilla-kv/flotilla/node/internal/compression"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// CompressionVariable is the environment variable with which an operator turns compression off.
const CompressionVariable = "FLOTILLA_COMPRESSION"

// Options describe the node that sends.
type Options struct {
	// Addr is the gRPC address that the node advertises.
	Addr string
	Zone string
	// Compression is the value of CompressionVariable: "on", "off", or empty for on.
	Compression string
}

// Peers counts the bytes that this node sends to each zone, and compresses the messages to nodes in other zones. It is safe
// for concurrent use.
type Peers struct {
	options    Options
	compressor *compression.Compressor
	counters   counters
	byAddr     atomic.Pointer[map[string]peer]
	// nodesOnMachine is the result of NodesOnMachine.
	nodesOnMachine atomic.Int64
}

type peer struct {
	counters       *zoneCounters
	shouldCompress bool
}

// New returns Peers that compress nothing before the first Update.
func New(o Options) (*Peers, error) {
	if o.Compression != "" && o.Compression != "on" && o.Compression != "off" {
		return nil, fmt.Errorf("%s is %.20q: want on or off", CompressionVariable, o.Compression)
	}
	compressor, err := compression.New()
	if err != nil {
		return nil, err
	}
	p := &Peers{options: o, compressor: compressor, counters: counters{byZone: make(map[string]*zoneCounters)}}
	p.byAddr.Store(new(map[string]peer))
	return p, nil
}

// Update takes the feature level and the zones from a shard map.
func (p *Peers) Update(m *shardmap.Map) {
	own := p.options
	isOn := own.Compression != "off"
	byAddr := make(map[string]peer, len(m.Nodes))
	var nodesOnMachine int64
	for _, n := range m.Nodes {
		if n.State == shardmap.NodeRemoved {
			continue // Another node may have its address now.
		}
		isOnThisMachine := p.isOnThisMachine(n.Addr)
		if isOnThisMachine {
			nodesOnMachine++
		}
		crossesZones := own.Zone != "" && n.Zone != "" && n.Zone != own.Zone
		byAddr[n.Addr] = peer{counters: p.counters.ofZone(n.Zone), shouldCompress: isOn && crossesZones && !isOnThisMachine}
	}
	p.byAddr.Store(&byAddr)
	p.nodesOnMachine.Store(nodesOnMachine)
}

// NodesOnMachine returns how many nodes of the shard map run on this machine, as far as their addresses show.
func (p *Peers) NodesOnMachine() int { return int(p.nodesOnMachine.Load()) }

func (p *Peers) isOnThisMachine(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	ownHost, _, _ := net.SplitHostPort(p.options.Addr)
	return host == ownHost || host == "localhost" || net.ParseIP(host).IsLoopback()
}

// Counts returns what the node has sent since it started, in no particular order.
func (p *Peers) Counts() []Count { return p.counters.list() }

// prepare takes over an encoded message, counts it, and returns what to send for it.
func (p *Peers) prepare(addr string, k kind, message mem.BufferSlice) mem.BufferSlice {
	to, isKnown := (*p.byAddr.Load())[addr]
	if !isKnown {
		to.counters = &p.counters.unknown
	}
	originalLength := message.Len()
	if to.shouldCompress {
		if compressed, ok := p.compressor.Compress(message); ok {
			message.Free()
			message = compressed
		}
	}
	to.counters[k].add(originalLength, message.Len())
	return message
}
