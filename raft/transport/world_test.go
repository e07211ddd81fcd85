package transport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

const testCluster = "6f1c2a5e-test"

// recorder is a Handler that records all messages and events.
type recorder struct {
	mu       sync.Mutex
	messages map[raft.NodeID][]raft.Message
	events   []string
	// gate, if set, blocks HandleMessages until it is closed.
	gate    chan struct{}
	install func(ctx context.Context, from raft.NodeID, h SnapshotHeader, next func() ([]byte, error)) error
}

func newRecorder() *recorder { return &recorder{messages: make(map[raft.NodeID][]raft.Message)} }

func (r *recorder) HandleMessages(from raft.NodeID, ms []raft.Message) {
	r.mu.Lock()
	gate := r.gate
	r.mu.Unlock()
	if gate != nil {
		<-gate
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.messages[from] = append(r.messages[from], ms...)
}

func (r *recorder) HandleSnapshot(ctx context.Context, from raft.NodeID, h SnapshotHeader, next func() ([]byte, error)) error {
	r.mu.Lock()
	install := r.install
	r.mu.Unlock()
	if install == nil {
		return errors.New("no snapshots here")
	}
	return install(ctx, from, h, next)
}

func (r *recorder) PeerUp(node raft.NodeID, boot uint64) {
	r.event(fmt.Sprintf("up %d/%d", node, boot))
}
func (r *recorder) PeerDown(node raft.NodeID) { r.event(fmt.Sprintf("down %d", node)) }
func (r *recorder) Stuck() string             { return "" }

func (r *recorder) event(e string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events = append(r.events, e)
}

// eventLine returns all events so far, such as "up 2/1, down 2". In "up 2/1", 2 is the node ID and 1 its boot number.
func (r *recorder) eventLine() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(r.events, ", ")
}

func (r *recorder) messageCount(from raft.NodeID) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.messages[from])
}

func (r *recorder) messagesFrom(node raft.NodeID) []raft.Message {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]raft.Message(nil), r.messages[node]...)
}

// testNode is a transport behind a gRPC server.
type testNode struct {
	*Transport
	*recorder
	id        raft.NodeID
	addr      string
	server    *grpc.Server
	serveDone chan struct{}
	once      sync.Once
}

// nodeSpec configures a test node. Zero fields get defaults.
type nodeSpec struct {
	id   raft.NodeID
	boot uint64
	// addr is the address to listen on. If it is empty, the node uses a free port.
	addr        string
	cluster     string
	editOptions func(*Options)
}

func startNode(t testing.TB, spec nodeSpec) *testNode {
	t.Helper()
	if spec.boot == 0 {
		spec.boot = 1
	}
	if spec.cluster == "" {
		spec.cluster = testCluster
	}
	if spec.addr == "" {
		spec.addr = loopback.AnyPort
	}
	opts := Options{Dial: loopback.Dialer(t), Logger: slog.New(slog.NewTextHandler(testLog{t}, &slog.HandlerOptions{Level: slog.LevelDebug}))}
	if spec.editOptions != nil {
		spec.editOptions(&opts)
	}
	tr, err := New(opts)
	if err != nil {
		t.Fatal(err)
	}
	listener := loopback.Listen(t, spec.addr)
	n := &testNode{
		Transport: tr, recorder: newRecorder(), id: spec.id, addr: listener.Addr().String(),
		server: grpc.NewServer(ServerOptions()...), serveDone: make(chan struct{}),
	}
	tr.Register(n.server)
	if err := tr.Start(Identity{ClusterID: spec.cluster, Self: spec.id, Boot: spec.boot}, n.recorder); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(n.serveDone)
		n.server.Serve(tr.Listener(listener))
	}()
	t.Cleanup(n.stop)
	return n
}

// stop stops the node like an exiting process, whose connections are reset.
func (n *testNode) stop() {
	n.once.Do(func() {
		n.server.Stop()
		<-n.serveDone
		n.Close()
	})
}

// introduce gives each node the addresses of all others.
func introduce(t testing.TB, nodes ...*testNode) {
	t.Helper()
	for _, a := range nodes {
		for _, b := range nodes {
			if err := a.SetAddr(b.id, b.addr); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func awaitUp(t testing.TB, nodes ...*testNode) {
	t.Helper()
	for _, a := range nodes {
		for _, b := range nodes {
			wait.For(t, fmt.Sprintf("node %d sees node %d alive", a.id, b.id), func() bool { return a.Alive(b.id) && (a == b || a.wasReportedUp(b.id)) })
		}
	}
}

// wasReportedUp reports whether the last event for a peer says that it is up. Events lag behind Alive, and a peer that goes up
// and down again within that lag causes no event.
func (r *recorder) wasReportedUp(peer raft.NodeID) bool {
	events := r.eventLine() + ","
	return strings.LastIndex(events, fmt.Sprintf("up %d/", peer)) > strings.LastIndex(events, fmt.Sprintf("down %d,", peer))
}

// startPair starts two nodes, and waits until they see each other.
func startPair(t testing.TB) (a, b *testNode) {
	t.Helper()
	a, b = startNode(t, nodeSpec{id: 1}), startNode(t, nodeSpec{id: 2})
	introduce(t, a, b)
	awaitUp(t, a, b)
	return a, b
}

// testLog passes log lines to t.Log until the test has ended.
type testLog struct{ t testing.TB }

func (l testLog) Write(line []byte) (int, error) {
	if l.t.Context().Err() == nil {
		l.t.Log(string(bytes.TrimSpace(line)))
	}
	return len(line), nil
}

// numberedMessage returns a small message that is identified by its term.
func numberedMessage(n int) raft.Message {
	return raft.Message{Group: 2, From: 1, To: 2, Term: raft.Term(n), Body: &raft.AppendEntriesReply{MatchIndex: raft.Index(n)}}
}

// largeMessage is like numberedMessage, but the message has an entry of size bytes.
func largeMessage(n, size int) raft.Message {
	return raft.Message{Group: 2, From: 1, To: 2, Term: raft.Term(n), Body: &raft.AppendEntries{
		Entries: []raft.Entry{{Index: 1, Term: 1, Kind: raft.EntryCommand, Data: make([]byte, size)}}}}
}

// wantNoGoroutineLeft fails if fn leaves goroutines of this package or of gRPC.
func wantNoGoroutineLeft(t *testing.T, fn func()) {
	t.Helper()
	before := transportGoroutines()
	fn()
	wait.NoError(t, func() error {
		if remaining := transportGoroutines(); len(remaining) > len(before) {
			return fmt.Errorf("%d goroutines before, %d left:\n%s", len(before), len(remaining), strings.Join(remaining, "\n\n"))
		}
		return nil
	})
}

func transportGoroutines() []string {
	buf := make([]byte, 4<<20)
	all := strings.Split(string(buf[:runtime.Stack(buf, true)]), "\n\n")
	var matching []string
	for _, g := range all[1:] {
		if strings.Contains(g, "raft/transport.") || strings.Contains(g, "google.golang.org/grpc") {
			if !strings.Contains(g, "testing.tRunner") {
				matching = append(matching, g)
			}
		}
	}
	return matching
}

// faultyNet is a dialer whose connections can be stalled, cut or refused.
type faultyNet struct {
	connect dialFunc

	mu      sync.Mutex
	refused bool
	// stalled, if set, blocks all reads and writes until it is closed.
	stalled chan struct{}
	conns   []net.Conn
	// halfOpen is shared by the connections made since the last call of makeHalfOpen. Once it is closed, they carry no more
	// data.
	halfOpen chan struct{}
}

func newFaultyNet(t *testing.T) *faultyNet { return &faultyNet{connect: loopback.Dialer(t)} }

// makeHalfOpen makes all existing connections half-open: they carry no data, and neither side gets an error.
func (f *faultyNet) makeHalfOpen() {
	f.mu.Lock()
	defer f.mu.Unlock()
	close(f.halfOpenChannelLocked())
	f.halfOpen = nil
}

func (f *faultyNet) halfOpenChannelLocked() chan struct{} {
	if f.halfOpen == nil {
		f.halfOpen = make(chan struct{})
	}
	return f.halfOpen
}

func (f *faultyNet) dial(ctx context.Context, addr string) (net.Conn, error) {
	f.mu.Lock()
	refused := f.refused
	f.mu.Unlock()
	if refused {
		return nil, errors.New("refused by the test")
	}
	conn, err := f.connect(ctx, addr)
	if err != nil {
		return nil, err
	}
	f.mu.Lock()
	f.conns = append(f.conns, conn)
	halfOpen := f.halfOpenChannelLocked()
	f.mu.Unlock()
	return &faultyConn{Conn: conn, f: f, closed: make(chan struct{}), halfOpen: halfOpen}, nil
}

// refuse sets whether new dials fail.
func (f *faultyNet) refuse(refused bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.refused = refused
}

// cut closes all existing connections.
func (f *faultyNet) cut() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.conns {
		c.Close()
	}
	f.conns = nil
}

// stall blocks the reads and writes of all connections until heal is called.
func (f *faultyNet) stall() (heal func()) {
	ch := make(chan struct{})
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stalled = ch
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.stalled == ch {
			f.stalled = nil
			close(ch)
		}
	}
}

func (f *faultyNet) waitIfBlocked(closed, halfOpen chan struct{}) {
	select {
	case <-halfOpen:
		<-closed
	default:
	}
	f.mu.Lock()
	ch := f.stalled
	f.mu.Unlock()
	if ch != nil {
		select {
		case <-ch:
		case <-closed:
		}
	}
}

type faultyConn struct {
	net.Conn
	f        *faultyNet
	closed   chan struct{}
	halfOpen chan struct{}
	once     sync.Once
}

func (c *faultyConn) Write(b []byte) (int, error) {
	c.f.waitIfBlocked(c.closed, c.halfOpen)
	return c.Conn.Write(b)
}

func (c *faultyConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.f.waitIfBlocked(c.closed, c.halfOpen)
	return n, err
}

func (c *faultyConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

var _ io.Writer = testLog{}
