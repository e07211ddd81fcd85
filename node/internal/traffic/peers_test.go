package traffic

import (
	"fmt"
	"slices"
	"testing"

	"google.golang.org/grpc/mem"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const messageBytes = 10_000

func newPeers(t *testing.T, o Options) *Peers {
	p, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// send returns the length with which a message would be sent.
func send(p *Peers, addr string) int {
	return p.prepare(addr, kindMove, mem.BufferSlice{make(mem.SliceBuffer, messageBytes)}).Len()
}

func TestWhoGetsCompressedMessages(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*Options, *shardmap.Map)
		want   bool
	}{
		"another zone":        {func(*Options, *shardmap.Map) {}, true},
		"turned on":           {func(o *Options, _ *shardmap.Map) { o.Compression = "on" }, true},
		"turned off":          {func(o *Options, _ *shardmap.Map) { o.Compression = "off" }, false},
		"the same zone":       {func(o *Options, _ *shardmap.Map) { o.Zone = "b" }, false},
		"no own zone":         {func(o *Options, _ *shardmap.Map) { o.Zone = "" }, false},
		"no zone of the peer": {func(_ *Options, m *shardmap.Map) { m.Nodes[0].Zone = "" }, false},
		"a removed node":      {func(_ *Options, m *shardmap.Map) { m.Nodes[0].State = shardmap.NodeRemoved }, false},
		"the same host":       {func(_ *Options, m *shardmap.Map) { m.Nodes[0].Addr = "n1:7010" }, false},
		"loopback":            {func(_ *Options, m *shardmap.Map) { m.Nodes[0].Addr = "127.0.0.2:7000" }, false},
		"localhost":           {func(_ *Options, m *shardmap.Map) { m.Nodes[0].Addr = "localhost:7000" }, false},
	} {
		o := Options{Addr: "n1:7000", Zone: "a"}
		m := &shardmap.Map{Nodes: []shardmap.Node{{Addr: "n2:7000", Zone: "b"}}}
		test.change(&o, m)
		p := newPeers(t, o)
		before := send(p, m.Nodes[0].Addr)
		p.Update(m)
		if after := send(p, m.Nodes[0].Addr); before != messageBytes || (after < messageBytes) != test.want {
			t.Errorf("%s: sent %d bytes before the map and %d after it; want compression after it: %t", name, before, after, test.want)
		}
	}
	if _, err := New(Options{Compression: "of"}); err == nil {
		t.Error("a mistyped switch was accepted")
	}
}

func TestLabelsAreBounded(t *testing.T) {
	const zones, framedBytes = 200, prefixBytes + frameHeaderBytes + messageBytes
	p := newPeers(t, Options{})
	for i := range zones {
		p.Update(&shardmap.Map{Nodes: []shardmap.Node{{Addr: "n2:7000", Zone: fmt.Sprint("\xfc", i)}}})
		send(p, "n2:7000")
	}
	counts := p.Counts()
	if len(counts) != (zonesMax+1)*int(kindCount) ||
		!slices.Contains(counts, Count{Zone: "\ufffd0", Kind: "move", SentBytes: framedBytes}) ||
		!slices.Contains(counts, Count{Kind: "move", SentBytes: (zones - zonesMax) * framedBytes}) {
		t.Errorf("got the counts %v", counts)
	}
}

func TestKinds(t *testing.T) {
	for method, want := range map[string]string{
		flotillav1.RaftTransport_Messages_FullMethodName: "raft",
		flotillav1.RaftTransport_Liveness_FullMethodName: "ping",
		flotillav1.Bulk_Snapshot_FullMethodName:          "snapshot",
		flotillav1.Migration_Pull_FullMethodName:         "move",
		flotillav1.Checkpoints_Read_FullMethodName:       "repair",
		flotillav1.KV_Batch_FullMethodName:               "request",
		flotillav1.PubSub_Publish_FullMethodName:         "pubsub",
		flotillav1.Relay_Connect_FullMethodName:          "relay",
		flotillav1.Cluster_GetMap_FullMethodName:         "other",
	} {
		if got := kindOf(method).String(); got != want {
			t.Errorf("%s has the kind %s, want %s", method, got, want)
		}
	}
}

func TestPartsOfAnExpandedMessageAreLimited(t *testing.T) {
	p := newPeers(t, Options{})
	message, err := wire.Marshal(&flotillav1.BatchRequest{Requests: slices.Repeat([]*flotillav1.Request{{}}, 150_000)})
	compressed, ok := p.compressor.Compress(message)
	if err != nil || !ok {
		t.Fatalf("the message is not compressed: %v", err)
	}
	for limit, fits := range map[int]bool{1 << 20: false, wire.PartsBytesMax: true} {
		if err := p.ServerCodec(wire.NewServerCodec(limit)).Unmarshal(compressed, new(flotillav1.BatchRequest)); (err == nil) != fits {
			t.Errorf("with a limit of %d bytes, got the error %v", limit, err)
		}
	}
}
