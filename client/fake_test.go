package client

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// fakeCluster is a set of gRPC servers that share one in-memory store. It looks like a real cluster to a client,
// and tests can control it. Its clock stays at 0, so a TTL of n ms gives the expiry time n in Unix milliseconds.
type fakeCluster struct {
	t     *testing.T
	nodes []*fakeNode

	// mu guards the fields below.
	mu     sync.Mutex
	shards []*fakeShard
	// leaders maps each group to its leader's node, or to 0 if it has none.
	leaders  map[uint64]uint64
	revision uint64
	// clusterID is the ID that the nodes report.
	clusterID string
	changed   chan struct{}
	noMap     bool
	// mapDelay delays each map that is sent.
	mapDelay time.Duration
	// level is the feature level of the cluster.
	level uint32
	// prepared holds the prepared parts of transactions, keyed by shard, client and sequence number.
	prepared map[[3]uint64][]*flotillav1.TxnPart
	// decisions records the decisions of transactions in order.
	decisions []*flotillav1.Txn
	// intercept is called for each request, with mu held. It may return a response to send instead of the normal
	// one, or drop the request.
	intercept func(node uint64, q *flotillav1.Request) (p *flotillav1.Response, drop bool)
	// watch serves the Watch calls. It must be set before a client watches.
	watch func(node uint64, q *flotillav1.WatchRequest, stream grpc.ServerStreamingServer[flotillav1.WatchResponse]) error
	// messageCount counts the messages received on Batch streams.
	messageCount int
	requestCount int
}

type fakeShard struct {
	group, generation uint64
	writeCount        uint64
	items             map[string]*fakeItem
	// responses holds the response to each write, keyed by client and sequence number. A nil response means that
	// Outcome has reported the write as not applied, so it must never take effect.
	responses map[[2]uint64]*flotillav1.Response
}

type fakeItem struct {
	value      []byte
	version    uint64
	expireAtMS int64
	kind       keyspace.Kind
}

// fakeNode is one server of a fakeCluster.
type fakeNode struct {
	flotillav1.UnimplementedKVServer
	flotillav1.UnimplementedClusterServer
	flotillav1.UnimplementedTunnelsServer
	cluster *fakeCluster
	id      uint64
	addr    string
	server  *grpc.Server
}

const (
	fakeShards = 16
	fakeGroups = 2 // Their IDs are 2 and 3.
)

// newFakeCluster starts a cluster of n nodes, which stops when the test ends.
func newFakeCluster(t *testing.T, n int) *fakeCluster {
	f := &fakeCluster{t: t, leaders: map[uint64]uint64{2: 1, 3: uint64(min(2, n))}, revision: 1, clusterID: "fake", changed: make(chan struct{}),
		level: protocol.Serving, prepared: make(map[[3]uint64][]*flotillav1.TxnPart)}
	for i := range fakeShards {
		f.shards = append(f.shards, &fakeShard{
			group:      uint64(2 + i%fakeGroups),
			generation: 1,
			items:      make(map[string]*fakeItem),
			responses:  make(map[[2]uint64]*flotillav1.Response),
		})
	}
	for i := range n {
		listener := loopback.Listen(t, loopback.AnyPort)
		node := &fakeNode{cluster: f, id: uint64(i + 1), addr: listener.Addr().String(), server: newFakeServer()}
		flotillav1.RegisterKVServer(node.server, node)
		flotillav1.RegisterClusterServer(node.server, node)
		flotillav1.RegisterTunnelsServer(node.server, node)
		f.nodes = append(f.nodes, node)
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			node.server.Serve(listener)
		}()
		t.Cleanup(func() {
			node.server.Stop()
			<-stopped
		})
	}
	return f
}

// newFakeServer returns a gRPC server that accepts large messages and frequent keepalive pings, as a real node does.
func newFakeServer() *grpc.Server {
	return grpc.NewServer(
		grpc.MaxRecvMsgSize(16<<20),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
	)
}

func (f *fakeCluster) addrs() []string {
	var addrs []string
	for _, n := range f.nodes {
		addrs = append(addrs, n.addr)
	}
	return addrs
}

func (f *fakeCluster) dialer() Dialer {
	return &GRPCDialer{Options: []grpc.DialOption{grpc.WithContextDialer(loopback.Dialer(f.t))}}
}

// client returns a client of the cluster, which is closed when the test ends.
func (f *fakeCluster) client(options Options) *Client {
	f.t.Helper()
	options.Servers = f.addrs()
	if options.Dialer == nil {
		options.Dialer = f.dialer()
	}
	c, err := New(options)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { c.Close() })
	return c
}

// withLock calls the given function with the cluster's lock held.
func (f *fakeCluster) withLock(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

// publish announces the current state as a new map. The caller must hold f.mu, as a function passed to f.withLock does.
func (f *fakeCluster) publish() {
	f.revision++
	close(f.changed)
	f.changed = make(chan struct{})
}

func (f *fakeCluster) wireMap() *flotillav1.ShardMap {
	m := &flotillav1.ShardMap{ClusterId: f.clusterID, Revision: f.revision, Level: f.level}
	for _, s := range f.shards {
		m.Shards = append(m.Shards, &flotillav1.Assignment{Group: s.group, Generation: s.generation})
	}
	for id := uint64(2); id < 2+fakeGroups; id++ {
		g := &flotillav1.Group{Id: id}
		for _, n := range f.nodes {
			g.Members = append(g.Members, &flotillav1.GroupMember{ReplicaId: n.id, NodeId: n.id})
		}
		m.Groups = append(m.Groups, g)
	}
	for _, n := range f.nodes {
		m.Nodes = append(m.Nodes, &flotillav1.Node{Id: n.id, State: "up", Addr: n.addr})
	}
	return m
}

// Identify implements the Tunnels service.
func (n *fakeNode) Identify(context.Context, *flotillav1.IdentifyRequest) (*flotillav1.NodeIdentity, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	return &flotillav1.NodeIdentity{ClusterId: n.cluster.clusterID, Node: n.id}, nil
}

// GetMap implements the Cluster service.
func (n *fakeNode) GetMap(ctx context.Context, _ *flotillav1.GetMapRequest) (*flotillav1.ShardMap, error) {
	f := n.cluster
	if tick.Sleep(ctx, f.mapDelay) != nil {
		return nil, ctx.Err()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.noMap {
		return nil, status.Error(codes.FailedPrecondition, "the cluster is not initialised")
	}
	return f.wireMap(), nil
}

// WatchMap implements the Cluster service.
func (n *fakeNode) WatchMap(q *flotillav1.WatchMapRequest, stream grpc.ServerStreamingServer[flotillav1.ShardMap]) error {
	f := n.cluster
	lastRevision := q.GetAfterRevision()
	for {
		f.mu.Lock()
		m, changed, noMap := f.wireMap(), f.changed, f.noMap
		f.mu.Unlock()
		if noMap {
			return status.Error(codes.FailedPrecondition, "the cluster is not initialised")
		}
		if m.GetRevision() > lastRevision {
			lastRevision = m.GetRevision()
			if tick.Sleep(stream.Context(), f.mapDelay) != nil {
				return nil
			}
			if err := stream.Send(m); err != nil {
				return err
			}
		}
		select {
		case <-changed:
		case <-stream.Context().Done():
			return nil
		}
	}
}

// Watch implements the KV service.
func (n *fakeNode) Watch(q *flotillav1.WatchRequest, stream grpc.ServerStreamingServer[flotillav1.WatchResponse]) error {
	n.cluster.mu.Lock()
	serve := n.cluster.watch
	n.cluster.mu.Unlock()
	return serve(n.id, q, stream)
}

// Batch implements the KV service.
func (n *fakeNode) Batch(stream grpc.BidiStreamingServer[flotillav1.BatchRequest, flotillav1.BatchResponse]) error {
	for {
		m, err := stream.Recv()
		if err != nil {
			return nil
		}
		var isOtherCluster bool
		n.cluster.withLock(func() { isOtherCluster = m.GetClusterId() != n.cluster.clusterID })
		if isOtherCluster {
			return status.Error(codes.FailedPrecondition, "another cluster")
		}
		var answers []*flotillav1.Response
		n.cluster.withLock(func() {
			n.cluster.messageCount++
			for _, q := range m.GetRequests() {
				n.cluster.requestCount++
				if p := n.serve(q); p != nil {
					p.Id = q.GetId()
					answers = append(answers, p)
				}
			}
		})
		if len(answers) == 0 {
			continue
		}
		if err := stream.Send(&flotillav1.BatchResponse{Responses: answers}); err != nil {
			return err
		}
	}
}

func (n *fakeNode) serve(q *flotillav1.Request) *flotillav1.Response {
	f := n.cluster
	if f.intercept != nil {
		if p, drop := f.intercept(n.id, q); drop || p != nil {
			return p
		}
	}
	shard := f.shards[q.GetShard()]
	if leader := f.leaders[q.GetGroup()]; leader != n.id && !q.GetFollower() {
		p := &flotillav1.Response{Code: flotillav1.Code_NOT_LEADER, LeaderNode: leader}
		if leader != 0 {
			p.LeaderAddr = f.nodes[leader-1].addr
		}
		return p
	}
	if shard.group != q.GetGroup() {
		return &flotillav1.Response{Code: flotillav1.Code_MOVED, Group: shard.group}
	}
	return f.apply(shard, q)
}

// apply executes a request, at most once for each sequence number.
func (f *fakeCluster) apply(shard *fakeShard, q *flotillav1.Request) *flotillav1.Response {
	if o := q.GetOutcome(); o != nil {
		return shard.outcome([2]uint64{o.GetClientId(), o.GetSeq()})
	}
	key := [2]uint64{q.GetSession().GetClientId(), q.GetSession().GetSeq()}
	if q.GetSession() != nil {
		if p, ok := shard.responses[key]; ok {
			if p == nil {
				return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: "the number is closed"}
			}
			replay := *copyResponse(p)
			replay.Replayed = true
			return &replay
		}
	}
	var p *flotillav1.Response
	switch {
	case q.GetTxn() != nil:
		p = f.transact(q)
	case len(q.GetFrame()) > 0:
		p = f.runFrame(q)
	case len(q.GetOps()) > 0 && q.GetOps()[0].GetRun() != nil:
		p = f.runCommands(q)
	default:
		p = shard.transact(q)
	}
	if q.GetSession() != nil {
		shard.responses[key] = copyResponse(p)
	}
	return p
}

// runFrame runs the commands of a frame. It refuses those for shards that have moved.
func (f *fakeCluster) runFrame(q *flotillav1.Request) *flotillav1.Response {
	p := &flotillav1.Response{Compared: true}
	for _, c := range frame.Commands(q.Frame) {
		ops, _ := wire.AppendOps(nil, c)
		switch shard := f.shards[c.Shard]; {
		case c.IsSkipped() || shard.group != q.Group:
			p.Frame = append(p.Frame, frame.Refusals(1)...)
		case c.Kind&frame.Programs != 0:
			p.Frame = wire.AppendAnswer(p.Frame, f.runCommands(&flotillav1.Request{Ops: ops}).Results)
		default:
			p.Frame = wire.AppendAnswer(p.Frame, shard.runOps(ops))
		}
	}
	return p
}

// transact runs a transaction on keys of the shard.
func (h *fakeShard) transact(q *flotillav1.Request) *flotillav1.Response {
	for _, cmp := range q.GetCompares() {
		if !h.holds(cmp) {
			return &flotillav1.Response{Results: h.runOps(q.GetOtherwise())}
		}
	}
	return &flotillav1.Response{Compared: true, Results: h.runOps(q.GetOps())}
}

func copyResponse(p *flotillav1.Response) *flotillav1.Response {
	return &flotillav1.Response{Code: p.Code, Compared: p.Compared, Results: p.Results, Frame: p.Frame, Verdict: p.Verdict, Parts: p.Parts}
}

func (h *fakeShard) outcome(key [2]uint64) *flotillav1.Response {
	answer := h.responses[key]
	if answer == nil {
		h.responses[key] = nil
		return &flotillav1.Response{Outcome: flotillav1.OutcomeState_NOT_APPLIED}
	}
	p := copyResponse(answer)
	p.Compared = p.Compared || p.Verdict == flotillav1.Txn_COMPARED
	p.Outcome = flotillav1.OutcomeState_APPLIED
	return p
}

func (h *fakeShard) holds(cmp *flotillav1.Compare) bool {
	item := h.items[string(cmp.GetKey())]
	switch cmp.GetTarget() {
	case flotillav1.Compare_EXISTS:
		return item != nil
	case flotillav1.Compare_ABSENT:
		return item == nil
	case flotillav1.Compare_VERSION:
		if item == nil {
			return cmp.GetVersion() == 0
		}
		return item.version == cmp.GetVersion()
	}
	return item != nil && bytes.Equal(item.value, cmp.GetValue())
}

func (h *fakeShard) runOp(op *flotillav1.Op) *flotillav1.Result {
	switch o := op.GetOp().(type) {
	case *flotillav1.Op_Get:
		return h.get(o.Get.GetKey())
	case *flotillav1.Op_Put:
		return h.put(o.Put)
	case *flotillav1.Op_Delete:
		r := h.get(o.Delete.GetKey())
		if v := o.Delete.GetVersion(); v != 0 && r.GetExisted() && v != r.GetVersion() {
			r.Status = flotillav1.Result_CONDITION_FAILED
			return r
		}
		if r.Status == flotillav1.Result_DONE {
			h.writeCount++
			delete(h.items, string(o.Delete.GetKey()))
		}
		return r
	case *flotillav1.Op_Append:
		r := h.get(o.Append.GetKey())
		value := append(slices.Clone(r.GetValue()), o.Append.GetValue()...)
		return h.write(o.Append.GetKey(), value, 0 /* expire */, r.GetExisted(), int64(len(value)))
	case *flotillav1.Op_Incr:
		return h.incr(o.Incr)
	case *flotillav1.Op_Expire:
		r := h.get(o.Expire.GetKey())
		if r.Status == flotillav1.Result_DONE {
			h.items[string(o.Expire.GetKey())].expireAtMS = o.Expire.GetTtlMs() + o.Expire.GetExpireAtMs()
		}
		return r
	case *flotillav1.Op_Scan:
		return h.scan(o.Scan)
	}
	return h.clear(op.GetClear())
}

func (h *fakeShard) clear(c *flotillav1.Clear) *flotillav1.Result {
	r := h.scan(&flotillav1.Scan{Start: c.GetStart(), End: c.GetEnd(), Prefix: c.GetPrefix(), Limit: 1 << 30})
	for _, kv := range r.GetPairs() {
		delete(h.items, string(kv.GetKey()))
	}
	// Real groups do not count the keys that they clear either.
	return &flotillav1.Result{}
}

func (h *fakeShard) get(key []byte) *flotillav1.Result {
	item := h.items[string(key)]
	if item == nil {
		return &flotillav1.Result{Status: flotillav1.Result_ABSENT}
	}
	if item.kind != keyspace.KindString {
		return &flotillav1.Result{Status: flotillav1.Result_WRONG_TYPE, Version: item.version, ExpireAtMs: item.expireAtMS, Existed: true, Type: uint32(item.kind)}
	}
	return &flotillav1.Result{Value: item.value, Version: item.version, ExpireAtMs: item.expireAtMS, Existed: true}
}

func (h *fakeShard) put(p *flotillav1.Put) *flotillav1.Result {
	r := h.get(p.GetKey())
	ok := true
	switch p.GetCondition() {
	case flotillav1.Put_IF_ABSENT:
		ok = !r.GetExisted()
	case flotillav1.Put_IF_PRESENT:
		ok = r.GetExisted()
	case flotillav1.Put_IF_VERSION:
		ok = r.GetVersion() == p.GetVersion()
	case flotillav1.Put_IF_VALUE:
		ok = r.GetExisted() && bytes.Equal(r.GetValue(), p.GetExpected())
	}
	if !ok {
		r.Status = flotillav1.Result_CONDITION_FAILED
		return r
	}
	writeResult := h.write(p.GetKey(), p.GetValue(), p.GetTtlMs()+p.GetExpireAtMs(), r.GetExisted(), 0 /* number */)
	if p.GetPrevious() {
		writeResult.Value = r.GetValue()
	}
	return writeResult
}

func (h *fakeShard) write(key, value []byte, expire int64, existed bool, number int64) *flotillav1.Result {
	h.writeCount++
	h.items[string(key)] = &fakeItem{value: value, version: h.writeCount, expireAtMS: expire}
	return &flotillav1.Result{Version: h.writeCount, Existed: existed, Number: number, ExpireAtMs: expire}
}

func (h *fakeShard) incr(i *flotillav1.Incr) *flotillav1.Result {
	r := h.get(i.GetKey())
	n := int64(0)
	if r.GetExisted() {
		var err error
		if n, err = strconv.ParseInt(string(r.GetValue()), 10, 64); err != nil {
			return &flotillav1.Result{Status: flotillav1.Result_NOT_AN_INTEGER}
		}
	}
	n += i.GetBy()
	return h.write(i.GetKey(), strconv.AppendInt(nil, n, 10), 0 /* expire */, r.GetExisted(), n)
}

func (h *fakeShard) scan(s *flotillav1.Scan) *flotillav1.Result {
	var keys []string
	for key := range h.items {
		inRange := key >= string(s.GetStart()) && (len(s.GetEnd()) == 0 || key < string(s.GetEnd()))
		if inRange && bytes.HasPrefix([]byte(key), s.GetPrefix()) && keyname.IsReserved([]byte(key)) == keyname.IsReserved(s.GetPrefix()) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	if s.GetReverse() {
		slices.Reverse(keys)
	}
	limit := int(s.GetLimit())
	if limit == 0 {
		limit = 10
	}
	r := &flotillav1.Result{}
	if len(keys) > limit {
		r.Next = []byte(keys[limit])
		keys = keys[:limit]
	}
	r.Count = uint64(len(keys))
	for _, key := range keys {
		if s.GetCountOnly() {
			break
		}
		kv := &flotillav1.KeyValue{Key: []byte(key), Version: h.items[key].version}
		if !s.GetKeysOnly() {
			kv.Value = h.items[key].value
		}
		r.Pairs = append(r.Pairs, kv)
	}
	return r
}

// keyOf returns a key with the given prefix in the given shard.
func keyOf(shard int, prefix string) string {
	for i := 0; ; i++ {
		if key := fmt.Sprintf("%s%d", prefix, i); shardmap.Shard([]byte(key), fakeShards) == shardmap.ShardID(shard) {
			return key
		}
	}
}

// contextWithTimeout returns a context that ends after d, or when the test ends.
func contextWithTimeout(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}
