package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
)

// SnapshotHeader describes a snapshot, its sender and its receiver.
type SnapshotHeader struct {
	Group    raft.GroupID
	From, To raft.ReplicaID
	// Term is the term of the sending leader.
	Term raft.Term
	Mark raft.SnapshotMark
	// BytesEstimate is the expected size, for progress reports. It is 0 if unknown.
	BytesEstimate int64
	// Unconfirmed is true if the state may have records that were copied from another replica without being confirmed
	// by a third one.
	Unconfirmed bool
	// Witnessed is true if the sender ends the stream only if another replica has the same records.
	Witnessed bool
}

// snapshotSender holds the state that all outgoing snapshots share.
type snapshotSender struct {
	// slots is a semaphore that limits the concurrent transfers.
	slots chan struct{}
	rate  *snapshotRate
	// lastTransferID is the ID of the latest transfer.
	lastTransferID atomic.Uint64
	// windowBytes is the size of all unacknowledged chunks.
	windowBytes atomic.Int64
}

func newSnapshotSender(t *Transport) *snapshotSender {
	return &snapshotSender{
		slots: make(chan struct{}, t.opts.Limits.SnapshotSendsMax),
		rate:  newSnapshotRate(t.opts.Limits.SnapshotBytesPerSecond),
	}
}

// SetSnapshotRate overrides Limits.SnapshotBytesPerSecond, including for snapshots in progress. 0 restores the
// configured limit.
func (t *Transport) SetSnapshotRate(bytesPerSecond int) {
	t.snapshotsOut.rate.set(cmp.Or(bytesPerSecond, t.opts.Limits.SnapshotBytesPerSecond))
}

// IsSnapshotRateLimiting reports whether snapshots have waited for their rate for a noticeable part of the last seconds.
func (t *Transport) IsSnapshotRateLimiting() bool {
	return t.snapshotsOut.rate.isLimiting(t.opts.Clock())
}

// SendSnapshot streams a snapshot to a node. It returns nil when the node has installed it. The function nextChunk
// returns the chunks and then io.EOF. A chunk has at most SnapshotChunkBytesMax and must stay valid until the next
// call. While SnapshotSendsMax transfers are in progress, SendSnapshot waits. If the stream breaks, it tries to resume
// the transfer; see Timing.SnapshotGrace. It returns one of the errors of this package, an error of nextChunk, or that
// of ctx.
func (t *Transport) SendSnapshot(ctx context.Context, to raft.NodeID, h SnapshotHeader, nextChunk func() ([]byte, error)) error {
	if !t.enter() {
		return ErrClosed
	}
	defer t.wg.Done()
	p := t.peer(to)
	if p == nil {
		return ErrUnknownPeer
	}
	select {
	case t.snapshotsOut.slots <- struct{}{}:
		defer func() { <-t.snapshotsOut.slots }()
	case <-ctx.Done():
		return ctx.Err()
	case <-t.ctx.Done():
		return ErrClosed
	}
	t.counters.snapshotsSending.Add(1)
	defer t.counters.snapshotsSending.Add(-1)
	s := &outgoingTransfer{t: t, p: p, header: h, id: t.snapshotsOut.lastTransferID.Add(1), nextChunk: nextChunk}
	s.window = snapshotWindow{limits: &t.opts.Limits, allBytes: &t.snapshotsOut.windowBytes}
	defer s.window.close()
	err := s.run(ctx)
	if err != nil {
		t.counters.snapshotsFailed.Add(1)
		return err
	}
	t.counters.snapshotsSent.Add(1)
	return nil
}

// outgoingTransfer is a snapshot that is being sent. It outlives the streams that carry it, so that it can be resumed.
type outgoingTransfer struct {
	t         *Transport
	p         *peer
	header    SnapshotHeader
	id        uint64
	nextChunk func() ([]byte, error)

	// window holds the unacknowledged chunks. The number of the first one equals
	// the field acked.
	window snapshotWindow
	// acked is the number of chunks that the receiver has acknowledged.
	acked uint64
	// complete is true once nextChunk has returned io.EOF.
	complete bool
	// failed is true if nextChunk has returned an error or an oversized chunk.
	failed bool
}

// errStreamBroken means that a stream has broken, but that another one may continue the transfer.
var errStreamBroken = errors.New("stream broken")

func (s *outgoingTransfer) run(ctx context.Context) error {
	timing := s.t.opts.Timing
	start := s.t.opts.Clock()
	deadline := start.Add(timing.SnapshotGrace)
	for failures := 0; ; failures++ {
		ackedBefore := s.acked
		err := s.stream(ctx)
		switch {
		case !errors.Is(err, errStreamBroken):
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case s.t.ctx.Err() != nil:
			return ErrClosed
		}
		now := s.t.opts.Clock()
		if s.acked > ackedBefore {
			deadline = now.Add(timing.graceAfter(now.Sub(start)))
			failures = 0
		}
		if now.After(deadline) {
			return fmt.Errorf("%w: %w", ErrSnapshotBroken, err)
		}
		if err := tick.Sleep(ctx, reconnectBackoff.Delay(failures)); err != nil {
			return err
		}
	}
}

// stream opens a stream and continues the transfer until it is over or the stream breaks.
func (s *outgoingTransfer) stream(ctx context.Context) error {
	pc := s.p.currentConn()
	if pc == nil {
		return ErrUnknownPeer
	}
	sctx, cancel := context.WithCancel(s.t.ctx)
	defer cancel()
	// If ctx ends, the receiver should be told before the stream is cancelled; see giveUp.
	defer context.AfterFunc(ctx, func() { time.AfterFunc(giveUpTime, cancel) })()
	stream, err := flotillav1.NewBulkClient(pc.bulk).Snapshot(sctx)
	if err == nil {
		err = stream.Send(&flotillav1.SnapshotChunk{
			Envelope: s.t.envelopeTo(s.p.id), Header: s.header.encode(), Transfer: s.id, Number: s.acked})
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return streamError(err)
	}
	replies := readReplies(stream)
	err = s.sendChunks(ctx, stream, replies)
	if ctx.Err() != nil || s.failed {
		s.giveUp(stream, replies, cancel)
	}
	cancel()
	<-replies.ended
	return err
}

// giveUpTime is how long a cancelled transfer tries to tell the receiver.
const giveUpTime = 200 * time.Millisecond

// giveUp tells the receiver that no other stream will continue the transfer. It waits until the
// receiver has ended the stream, because cancelling a stream discards what is not sent yet.
func (s *outgoingTransfer) giveUp(stream snapshotClient, replies *replies, cancel context.CancelFunc) {
	defer time.AfterFunc(giveUpTime, cancel).Stop()
	if stream.Send(chunk{cancel: true}.encode()) == nil && stream.CloseSend() == nil {
		<-replies.ended
	}
}

func streamError(err error) error {
	if status.Code(err) == codes.FailedPrecondition {
		return fmt.Errorf("%w: %s", ErrSnapshotRefused, status.Convert(err).Message())
	}
	return fmt.Errorf("%w: %w", errStreamBroken, err)
}

// sendChunks sends chunks as far as the window allows, beginning with the one that the receiver's
// first reply asks for.
func (s *outgoingTransfer) sendChunks(ctx context.Context, stream snapshotClient, replies *replies) error {
	began := s.t.opts.Clock()
	reply, err := replies.waitForReply(ctx)
	if err != nil {
		return err
	}
	s.window.roundTrip = s.t.opts.Clock().Sub(began)
	if done, err := s.handleReply(reply); done || err != nil {
		return err
	}
	if s.acked > 0 {
		s.t.counters.snapshotsResumed.Add(1)
	}
	for nextNumber := s.acked; ; {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if reply, isNew, err := replies.poll(); err != nil {
			return err
		} else if isNew {
			if done, err := s.handleReply(reply); done || err != nil {
				return err
			}
			nextNumber = max(nextNumber, s.acked)
		}
		c, ok, err := s.chunkAt(nextNumber)
		if err != nil {
			s.failed = true
			return err
		}
		if !ok {
			replies.waitForSignal(ctx)
			continue
		}
		if err := s.sendChunk(ctx, stream, c); err != nil {
			return err
		}
		nextNumber++
	}
}

type snapshotClient = grpc.BidiStreamingClient[flotillav1.SnapshotChunk, flotillav1.SnapshotReply]

// sendChunk sends a chunk, and then waits as long as the rate demands. If it waited first, a chunk could still leave long
// after the snapshot was held.
func (s *outgoingTransfer) sendChunk(ctx context.Context, stream snapshotClient, c chunk) error {
	// After io.EOF, the caller gets the stream's actual error from the replies.
	if err := stream.Send(c.encode()); err != nil && !errors.Is(err, io.EOF) {
		return streamError(err)
	}
	s.t.counters.snapshotBytesSent.Add(uint64(len(c.data)))
	if len(c.data) > 0 {
		// The only error is that of ctx, which the caller's loop will notice.
		_ = s.t.snapshotsOut.rate.wait(ctx, s.t.opts.Clock(), len(c.data))
	}
	return nil
}

// chunkAt returns the chunk with the given number. If it is the next new one and the window has
// room, chunkAt gets it from s.nextChunk. It returns false if the window is full or there are no more
// chunks.
func (s *outgoingTransfer) chunkAt(number uint64) (chunk, bool, error) {
	offset := int(number - s.acked)
	if offset < len(s.window.chunks) {
		return s.window.chunks[offset].chunk, true, nil
	}
	if s.complete || !s.window.hasRoom() {
		return chunk{}, false, nil
	}
	c := chunk{number: number}
	data, err := s.nextChunk()
	switch {
	case errors.Is(err, io.EOF):
		c.last = true
		s.complete = true
	case err != nil:
		return chunk{}, false, err
	case len(data) > SnapshotChunkBytesMax:
		return chunk{}, false, fmt.Errorf("%w: %d bytes", ErrSnapshotTooLarge, len(data))
	default:
		c.data = data
	}
	return s.window.add(s.t.opts.Clock(), c), true, nil
}

// handleReply handles a reply, which ends the transfer or acknowledges chunks.
func (s *outgoingTransfer) handleReply(r snapshotReply) (done bool, err error) {
	switch {
	case r.installed:
		return true, nil
	case r.refusal == refusalBusy:
		return true, ErrSnapshotBusy
	case r.refusal == refusalDamaged:
		return true, fmt.Errorf("%w: %s", ErrSnapshotDamaged, r.message)
	case r.refusal == refusalUnknown:
		return true, fmt.Errorf("%w: %s", ErrSnapshotBroken, r.message)
	case r.refusal != refusalNone:
		return true, fmt.Errorf("%w: %s", ErrSnapshotRefused, r.message)
	case r.next < s.acked || r.next > s.acked+uint64(len(s.window.chunks)):
		return true, fmt.Errorf("%w: the receiver wants chunk %d, the sender has %d to %d",
			ErrSnapshotBroken, r.next, s.acked, s.acked+uint64(len(s.window.chunks)))
	}
	s.window.acknowledge(s.t.opts.Clock(), int(r.next-s.acked))
	s.acked = r.next
	return false, nil
}

// replies keeps only the latest reply of a stream. That is enough, because each acknowledgement
// includes the earlier ones, and the last reply is the result.
type replies struct {
	// arrived is signaled when poll may return something new.
	arrived chan struct{}
	// ended is closed when the reading goroutine has exited.
	ended chan struct{}

	// mu guards the fields below.
	mu     sync.Mutex
	latest snapshotReply
	unread bool
	err    error
}

func readReplies(stream snapshotClient) *replies {
	r := &replies{arrived: make(chan struct{}, 1), ended: make(chan struct{})}
	go r.read(stream)
	return r
}

func (r *replies) read(stream snapshotClient) {
	defer close(r.ended)
	for {
		reply, err := stream.Recv()
		r.mu.Lock()
		if err != nil {
			r.err = err
		} else {
			r.latest = decodeSnapshotReply(reply)
			r.unread = true
		}
		r.mu.Unlock()
		wakeup.Send(r.arrived)
		if err != nil {
			return
		}
	}
}

// poll returns the latest reply if it has not been returned before. Otherwise it returns the error that ended the
// stream, if any.
func (r *replies) poll() (reply snapshotReply, isNew bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.unread {
		r.unread = false
		return r.latest, true, nil
	}
	if r.err != nil {
		return snapshotReply{}, false, streamError(r.err)
	}
	return snapshotReply{}, false, nil
}

// waitForSignal returns when poll may return something new, or when ctx is done.
func (r *replies) waitForSignal(ctx context.Context) {
	select {
	case <-r.arrived:
	case <-ctx.Done():
	}
}

func (r *replies) waitForReply(ctx context.Context) (snapshotReply, error) {
	for {
		reply, isNew, err := r.poll()
		if isNew || err != nil {
			return reply, err
		}
		if ctx.Err() != nil {
			return snapshotReply{}, ctx.Err()
		}
		r.waitForSignal(ctx)
	}
}
