package transport

import (
	"cmp"
	"errors"
	"io"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
)

// raftService receives messages and pings.
type raftService struct {
	flotillav1.UnimplementedRaftTransportServer
	t *Transport
}

// streamKind distinguishes the streams of a peer.
type streamKind uint8

const (
	messageStream streamKind = iota
	detourStream
	livenessStream
)

type inboundKey struct {
	kind streamKind
	from raft.NodeID
}

// inboundStream is a stream from a peer. There is one of each kind for each
// peer. A new one replaces the old one, whose connection may be half open.
type inboundStream struct {
	key inboundKey
	// superseded is closed when a newer stream replaces this one.
	superseded chan struct{}
}

// inboundStreams are the current streams from peers.
type inboundStreams struct {
	// mu guards streams.
	mu      sync.Mutex
	streams map[inboundKey]*inboundStream
}

// register registers a stream as the current one for its kind and sender, and supersedes the previous one.
func (s *inboundStreams) register(in *inboundStream, kind streamKind, from raft.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	in.key = inboundKey{kind, from}
	if old := s.streams[in.key]; old != nil {
		close(old.superseded)
	}
	s.streams[in.key] = in
}

// remove removes a stream that has ended, unless a newer one has replaced it.
func (s *inboundStreams) remove(in *inboundStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.streams[in.key] == in {
		delete(s.streams, in.key)
	}
}

func (in *inboundStream) isSuperseded() bool {
	select {
	case <-in.superseded:
		return true
	default:
		return false
	}
}

var (
	errStopping   = status.Error(codes.Unavailable, "the node is stopping or has not started yet")
	errSuperseded = status.Error(codes.Aborted, "a newer stream from the same node has replaced this one")
	errTwin       = status.Error(codes.AlreadyExists, "another process of the same node is connected")
)

// serve runs the function receiveLoop, which reads the stream until it ends. It returns when that function does, or
// earlier if a newer stream replaces this one or the transport closes. gRPC then ends the stream,
// which also ends receiveLoop.
func (t *Transport) serve(receiveLoop func(in *inboundStream) error) error {
	if !t.enter() {
		return errStopping
	}
	in := &inboundStream{superseded: make(chan struct{})}
	ended := make(chan error, 1)
	go func() {
		defer t.wg.Done()
		ended <- receiveLoop(in)
		t.inbounds.remove(in)
	}()
	select {
	case err := <-ended:
		return err
	case <-in.superseded:
		return errSuperseded
	case <-t.ctx.Done():
		return errStopping
	}
}

// admit checks a stream's envelope, the header that names the cluster, both nodes and the sender's process (its boot
// number). It refuses the stream while another process of the same node, a twin, is connected.
func (t *Transport) admit(wireEnvelope *flotillav1.Envelope) (envelope, error) {
	e := decodeEnvelope(wireEnvelope)
	if err := t.check(e); err != nil {
		return e, err
	}
	t.refusals.Forget(nodeName(e.from))
	if p := t.peer(e.from); p != nil && p.hasTwin(e.boot, t.opts.Clock(), t.opts.Timing.SuspectAfter) {
		t.counters.streamsRefused.Add(1)
		return e, errTwin
	}
	return e, t.checkAdmit(e)
}

// checkAdmit refuses a process that Options.Admit does not accept.
func (t *Transport) checkAdmit(e envelope) error {
	if t.opts.Admit == nil {
		return nil
	}
	if err := t.opts.Admit(e.from, e.boot); err != nil {
		return status.Error(codes.Unavailable, err.Error())
	}
	return nil
}

// check refuses a stream that this node must not accept.
func (t *Transport) check(e envelope) error {
	err := e.check(t.identity, t.opts.Levels.Range())
	if err == nil {
		return nil
	}
	t.counters.streamsRefused.Add(1)
	if t.refusals.Record(nodeName(e.from), err.Error()) {
		t.log.Warn("stream refused", "from", e.from, "err", err)
	}
	return status.Error(codes.FailedPrecondition, err.Error())
}

// checkLevel refuses an open stream if this node has meanwhile begun to
// require a feature level that the sender does not support.
func (t *Transport) checkLevel(e envelope) error {
	if e.protocols.Current >= t.opts.Levels.Prepared() {
		return nil
	}
	return t.check(e)
}

// Messages receives the Raft messages of a peer.
func (s *raftService) Messages(stream grpc.ClientStreamingServer[flotillav1.RaftBatch, flotillav1.RaftClosed]) error {
	return s.t.serve(func(in *inboundStream) error { return s.t.receiveMessages(in, stream) })
}

// receiveMessages reads a peer's main stream of Raft messages, or its detour, a second stream for large entries. The main
// stream has a numbered placeholder (stub) for each message on the detour, by which a junction merges the two.
func (t *Transport) receiveMessages(in *inboundStream, stream grpc.ServerStream) error {
	batch := new(flotillav1.RaftBatch)
	pooledBatch := &wire.Borrowed[*flotillav1.RaftBatch]{Message: batch}
	defer pooledBatch.Free()
	if err := stream.RecvMsg(pooledBatch); err != nil {
		return ignoreEOF(err)
	}
	sender, err := t.admit(batch.GetEnvelope())
	if err != nil {
		return err
	}
	j := t.junctions.join(t, pairKey{from: sender.from, boot: sender.boot, pair: batch.GetPair()})
	defer t.junctions.leave(j)
	kind, merge := messageStream, j.fromMain
	if batch.GetIsDetour() {
		kind = detourStream
		merge = func(ms []raft.Message, stub uint64) error { return j.fromDetour(stream.Context(), ms, stub) }
		if socket := t.socketOf(stream.Context()); socket != nil {
			socket.readAt.Store(&j.progressAt)
		}
	} else {
		defer j.endMain()
	}
	t.inbounds.register(in, kind, sender.from)
	var ms []raft.Message
	for {
		if err := cmp.Or(t.checkLevel(sender), t.checkAdmit(sender)); err != nil {
			return err
		}
		ms = t.decode(sender.from, batch, ms)
		if len(ms) > 0 && !in.isSuperseded() {
			if err := merge(ms, batch.GetStub()); err != nil {
				return err
			}
		}
		clear(ms)
		if err := stream.RecvMsg(pooledBatch); err != nil {
			return ignoreEOF(err)
		}
		if repeatedEnvelope := batch.GetEnvelope(); repeatedEnvelope != nil && decodeEnvelope(repeatedEnvelope) != sender {
			t.counters.streamsRefused.Add(1)
			return status.Error(codes.FailedPrecondition, "the envelope changed within a stream")
		}
	}
}

// decode returns the valid messages of a batch, and counts them. It reuses the memory of ms.
func (t *Transport) decode(from raft.NodeID, batch *flotillav1.RaftBatch, ms []raft.Message) []raft.Message {
	ms, invalid, newerErr := decodeBatch(batch, ms[:0])
	if invalid > 0 {
		t.counters.droppedInvalid.Add(uint64(invalid))
	}
	if newerErr != nil && t.refusals.Record(nodeName(from), newerErr.Error()) {
		t.log.Error("dropped a message of a newer version: start that version on this node too", "from", from, "err", newerErr)
	}
	if len(ms) == 0 {
		return ms
	}
	t.counters.batchesReceived.Add(1)
	t.counters.messagesReceived.Add(uint64(len(ms)))
	t.counters.bytesReceived.Add(uint64(batchBytes(ms)))
	return ms
}

// Liveness receives the pings of a peer.
func (s *raftService) Liveness(stream grpc.ClientStreamingServer[flotillav1.LivenessPing, flotillav1.RaftClosed]) error {
	return s.t.serve(func(in *inboundStream) error { return s.t.receivePings(in, stream) })
}

func (t *Transport) receivePings(in *inboundStream, stream grpc.ServerStream) error {
	wirePing := new(flotillav1.LivenessPing)
	if err := stream.RecvMsg(wirePing); err != nil {
		return ignoreEOF(err)
	}
	sender, err := t.admit(wirePing.GetEnvelope())
	if err != nil {
		return err
	}
	t.inbounds.register(in, livenessStream, sender.from)
	socket := t.socketOf(stream.Context())
	var lastServingList *servingList
	for {
		if in.isSuperseded() {
			return errSuperseded
		}
		if err := cmp.Or(t.checkLevel(sender), t.checkAdmit(sender)); err != nil {
			t.pingsEnded(in, sender.from, err)
			return err
		}
		received := decodePing(sender.boot, wirePing)
		lastServingList = cmp.Or(received.servingList, lastServingList)
		received.servingList = lastServingList
		t.handlePing(sender, received, socket)
		if err := stream.RecvMsg(wirePing); err != nil {
			t.pingsEnded(in, sender.from, err)
			return ignoreEOF(err)
		}
	}
}

// handlePing handles one ping. It ignores nodes that were not registered with SetAddr, so that unknown senders use no
// memory. sock is the socket on which the ping arrived, or nil.
func (t *Transport) handlePing(sender envelope, p ping, sock *socket) {
	t.counters.pingsReceived.Add(1)
	senderPeer := t.peer(sender.from)
	if senderPeer == nil {
		return
	}
	senderPeer.highestLevel.Store(sender.protocols.Current)
	now := t.opts.Clock()
	timing := &t.opts.Timing
	if sock != nil {
		sock.readAt.Store(&senderPeer.inboundReadAt)
	}
	if senderPeer.handlePing(now, p, timing.SuspectAfter) {
		t.signalChange()
	}
	if t.opts.OnRoundTrip != nil {
		if roundTrip, isNew := senderPeer.takeRoundTrip(); isNew {
			t.opts.OnRoundTrip(sender.from, roundTrip)
		}
	}
	t.opts.Pacer.Hear(sender.from, p.work)
	if p.silentPeers != nil {
		t.pingReportedSilent(*p.silentPeers)
	}
	senderPeer.pingIfLate(now.Add(-timing.PingInterval * 3 / 2))
	if pc := senderPeer.currentConn(); pc != nil {
		pc.resetBackoff()
	}
}

// pingsEnded marks a peer as down if its stream of pings was reset. A graceful close does not count, because the peer
// is then only going idle or switching connections.
func (t *Transport) pingsEnded(in *inboundStream, from raft.NodeID, err error) {
	if errors.Is(err, io.EOF) || in.isSuperseded() || t.ctx.Err() != nil {
		return
	}
	if p := t.peer(from); p != nil && p.markBroken() {
		t.signalChange()
	}
}

// ignoreEOF converts a stream's read error into the result of the RPC. io.EOF is a normal end.
func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
