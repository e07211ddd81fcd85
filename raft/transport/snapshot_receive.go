package transport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
)

// bulkService receives snapshots.
type bulkService struct {
	flotillav1.UnimplementedBulkServer
	t *Transport
}

type snapshotServer = grpc.BidiStreamingServer[flotillav1.SnapshotChunk, flotillav1.SnapshotReply]

// Snapshot handles one stream. It begins a transfer, or continues one whose stream broke.
func (s *bulkService) Snapshot(stream snapshotServer) error {
	t := s.t
	if !t.enter() {
		return errStopping
	}
	chunks := make(chan *pooledChunk)
	go func() {
		defer t.wg.Done()
		readChunks(stream, chunks)
	}()
	if !t.enter() {
		return errStopping
	}
	defer t.wg.Done()
	return t.snapshotsIn.serve(stream, chunks)
}

// pooledChunk is a received chunk in pooled memory. If Free is never called, the memory is garbage collected.
type pooledChunk = wire.Borrowed[chunkMessage]

// chunkMessage adds the method that wire.Borrowed needs.
type chunkMessage struct{ *flotillav1.SnapshotChunk }

// ResetVT empties the message.
func (m chunkMessage) ResetVT() { m.Reset() }

// readChunks passes the chunks on until the stream ends.
func readChunks(stream snapshotServer, out chan<- *pooledChunk) {
	defer close(out)
	for {
		c := &pooledChunk{Message: chunkMessage{new(flotillav1.SnapshotChunk)}}
		if stream.RecvMsg(c) != nil {
			return
		}
		select {
		case out <- c:
		case <-stream.Context().Done():
			return
		}
	}
}

// transferKey identifies a transfer during the life of the sending process.
type transferKey struct {
	from raft.NodeID
	boot uint64
	id   uint64
}

// transfer is an incoming snapshot. It outlives the streams that carry it, so that it can be resumed. At most one
// stream carries it at a time.
type transfer struct {
	key       transferKey
	header    SnapshotHeader
	startedAt time.Time
	ctx       context.Context
	cancel    context.CancelCauseFunc
	// chunks passes chunks from the stream to the handler.
	chunks chan *pooledChunk
	// done is closed when the handler has returned. err then holds its result.
	done chan struct{}
	err  error

	// nextNumber is the number of the next expected chunk. Only the stream that currently carries the transfer uses it.
	nextNumber uint64

	// Only the handler's goroutine uses ended and current.

	// ended is true once the handler has read the final chunk.
	ended bool
	// current is the chunk that was most recently returned to the handler, or nil.
	current *pooledChunk

	// carrier is the current stream, or nil. snapshotReceiver.mu guards it.
	carrier *carrier
	// expiry cancels the transfer if it has had no stream for too long. snapshotReceiver.mu guards it.
	expiry *time.Timer
}

// carrier is a stream that carries a transfer.
type carrier struct {
	// superseded is closed when another stream takes over.
	superseded chan struct{}
	// detached is closed when this stream no longer uses the transfer.
	detached chan struct{}
}

// finishedMax is how many results are remembered, for senders whose stream broke before they got
// the result.
const finishedMax = 16

// snapshotReceiver manages all incoming snapshots.
type snapshotReceiver struct {
	t *Transport

	// mu guards the fields below.
	mu        sync.Mutex
	transfers map[transferKey]*transfer
	// active counts the transfers whose handler is running.
	active int
	// finished lists the transfers whose handler has returned, oldest first.
	finished []transferKey
}

func newSnapshotReceiver(t *Transport) *snapshotReceiver {
	return &snapshotReceiver{t: t, transfers: make(map[transferKey]*transfer)}
}

// serve runs one stream.
func (r *snapshotReceiver) serve(stream snapshotServer, chunks <-chan *pooledChunk) error {
	var first *pooledChunk
	select {
	case first = <-chunks:
	case <-r.t.ctx.Done():
		return errStopping
	}
	if first == nil {
		// The stream ended before its first message.
		return nil
	}
	// The first message is never freed, because the envelope and the header may point into it.
	firstMessage := first.Message
	sender, err := r.t.admit(firstMessage.GetEnvelope())
	if err != nil {
		return err
	}
	header, err := decodeHeader(firstMessage.GetHeader())
	if errors.Is(err, raft.ErrNewerVersion) {
		return stream.Send(snapshotReply{refusal: refusalNotWanted, message: err.Error()}.encode())
	}
	if err != nil {
		return stream.Send(snapshotReply{refusal: refusalDamaged, message: err.Error()}.encode())
	}
	key := transferKey{from: sender.from, boot: sender.boot, id: firstMessage.GetTransfer()}
	tr, c, refusal := r.attach(key, header, firstMessage.GetNumber())
	if tr == nil {
		return stream.Send(refusal.encode())
	}
	defer r.detach(tr, c)
	return r.carry(tr, c, stream, chunks)
}

// attach finds or begins a transfer and makes the caller its carrier. If it returns no transfer,
// the reply says why.
func (r *snapshotReceiver) attach(key transferKey, header SnapshotHeader, firstChunk uint64) (*transfer, *carrier, snapshotReply) {
	c := &carrier{superseded: make(chan struct{}), detached: make(chan struct{})}
	r.mu.Lock()
	tr := r.transfers[key]
	if tr == nil {
		var refusal snapshotReply
		tr, refusal = r.beginLocked(key, header, firstChunk)
		if tr == nil {
			r.mu.Unlock()
			return nil, nil, refusal
		}
	} else {
		r.t.counters.snapshotsResumed.Add(1)
	}
	old := tr.carrier
	tr.carrier = c
	if tr.expiry != nil {
		tr.expiry.Stop()
	}
	r.mu.Unlock()
	if old != nil {
		close(old.superseded)
		<-old.detached
	}
	return tr, c, snapshotReply{}
}

// beginLocked begins a transfer if the sender is at its first chunk and the limit allows it.
func (r *snapshotReceiver) beginLocked(key transferKey, header SnapshotHeader, firstChunk uint64) (*transfer, snapshotReply) {
	if firstChunk != 0 {
		return nil, snapshotReply{refusal: refusalUnknown, message: "the receiver does not know this transfer, it may have expired"}
	}
	r.cancelReplacedLocked(header)
	if r.active-r.countHeldLocked() >= r.t.opts.Limits.SnapshotReceivesMax {
		r.cancelOneDetachedLocked()
		return nil, snapshotReply{refusal: refusalBusy, message: "the receiver is busy with other snapshots"}
	}
	if !r.t.enter() {
		return nil, snapshotReply{refusal: refusalBusy, message: "the receiver is stopping"}
	}
	tr := &transfer{key: key, header: header, startedAt: r.t.opts.Clock()}
	tr.chunks = make(chan *pooledChunk)
	tr.done = make(chan struct{})
	tr.ctx, tr.cancel = context.WithCancelCause(r.t.ctx)
	r.transfers[key] = tr
	r.active++
	r.t.counters.snapshotsReceiving.Add(1)
	go r.install(tr)
	return tr, snapshotReply{}
}

// countHeldLocked counts the active transfers that their senders hold.
func (r *snapshotReceiver) countHeldLocked() (n int) {
	isHeld := r.t.opts.IsSnapshotHeld
	for _, tr := range r.transfers {
		if isHeld != nil && !tr.isDone() && isHeld(raft.ReplicaKey{Group: tr.header.Group, Replica: tr.header.To}) {
			n++
		}
	}
	return n
}

// cancelReplacedLocked is called when a sender begins a transfer with the
// given header. It cancels any other transfer for the same replica that
// currently has no stream. If no slot is free, the new transfer is refused
// until the handler of the old one has returned, and the sender retries it.
func (r *snapshotReceiver) cancelReplacedLocked(h SnapshotHeader) {
	for _, tr := range r.transfers {
		if tr.carrier == nil && !tr.isDone() && tr.header.Group == h.Group && tr.header.To == h.To {
			tr.cancel(fmt.Errorf("%w: another sender has taken over", ErrSnapshotBroken))
		}
	}
}

// cancelOneDetachedLocked cancels a transfer without a stream, whose sender may never return. That makes
// room for the next attempt of another sender.
func (r *snapshotReceiver) cancelOneDetachedLocked() {
	for _, tr := range r.transfers {
		if tr.carrier == nil && !tr.isDone() {
			tr.cancel(fmt.Errorf("%w: cancelled in favour of another snapshot", ErrSnapshotBroken))
			return
		}
	}
}

func (tr *transfer) isDone() bool {
	select {
	case <-tr.done:
		return true
	default:
		return false
	}
}

// detach ends the caller's role as the carrier of a transfer. If no other
// stream continues the transfer in time (see Timing.graceAfter), the transfer
// is cancelled.
func (r *snapshotReceiver) detach(tr *transfer, c *carrier) {
	r.mu.Lock()
	if tr.carrier == c {
		tr.carrier = nil
		if !tr.isDone() {
			grace := r.t.opts.Timing.graceAfter(r.t.opts.Clock().Sub(tr.startedAt))
			tr.expiry = time.AfterFunc(grace, func() {
				tr.cancel(fmt.Errorf("%w: the sender did not resume it in time", ErrSnapshotBroken))
			})
		}
	}
	r.mu.Unlock()
	close(c.detached)
}

// install runs the handler and records its result.
func (r *snapshotReceiver) install(tr *transfer) {
	defer r.t.wg.Done()
	next := tr.nextCopy
	if r.t.opts.ReuseChunks {
		next = tr.next
	}
	err := r.t.handler.HandleSnapshot(tr.ctx, tr.key.from, tr.header, next)
	tr.freeCurrent()
	if err == nil && !tr.ended {
		err = errors.New("the handler did not read the whole snapshot")
	}
	if cause := context.Cause(tr.ctx); err != nil && cause != nil {
		// Report why the transfer was cancelled, which the handler's error may not show.
		err = cause
	}
	tr.cancel(context.Canceled)
	r.mu.Lock()
	defer r.mu.Unlock()
	tr.err = err
	// Close tr.done last, so that Stats is up to date when the sender learns the result.
	defer close(tr.done)
	if tr.expiry != nil {
		tr.expiry.Stop()
	}
	r.active--
	r.t.counters.snapshotsReceiving.Add(-1)
	if err != nil {
		r.t.counters.snapshotsFailed.Add(1)
	} else {
		r.t.counters.snapshotsReceived.Add(1)
	}
	r.finished = append(r.finished, tr.key)
	if len(r.finished) > finishedMax {
		delete(r.transfers, r.finished[0])
		r.finished = r.finished[1:]
	}
}

// next returns the next chunk to the handler; see Handler.HandleSnapshot. It is valid until the
// next call.
func (tr *transfer) next() ([]byte, error) {
	tr.freeCurrent()
	if tr.ended {
		return nil, io.EOF
	}
	select {
	case tr.current = <-tr.chunks:
		data := tr.current.Message.GetData()
		tr.ended = tr.current.Message.GetLast()
		if tr.ended && len(data) == 0 {
			return nil, io.EOF
		}
		return data, nil
	case <-tr.ctx.Done():
		return nil, context.Cause(tr.ctx)
	}
}

// nextCopy is like the method next, but returns a copy that the handler may keep.
func (tr *transfer) nextCopy() ([]byte, error) {
	data, err := tr.next()
	return bytes.Clone(data), err
}

// freeCurrent frees the chunk that the handler has read last.
func (tr *transfer) freeCurrent() {
	if tr.current != nil {
		tr.current.Free()
		tr.current = nil
	}
}

// carry passes the chunks of one stream to the handler and acknowledges them, until the transfer or
// the stream ends.
func (r *snapshotReceiver) carry(tr *transfer, c *carrier, stream snapshotServer, chunks <-chan *pooledChunk) error {
	if err := stream.Send(snapshotReply{next: tr.nextNumber}.encode()); err != nil {
		return err
	}
	// On a slow link, the sender's keepalive can time out while it is queued behind a chunk. Repeating the
	// acknowledgement shows the sender that the connection is alive.
	ackTicker := time.NewTicker(keepaliveTime / 2)
	defer ackTicker.Stop()
	for {
		select {
		case <-ackTicker.C:
			if err := stream.Send(snapshotReply{next: tr.nextNumber}.encode()); err != nil {
				return err
			}
		case in, ok := <-chunks:
			if !ok {
				return status.Error(codes.Canceled, "the stream broke")
			}
			if err := r.carryChunk(tr, c, stream, in); err != nil {
				return err
			}
		case <-tr.done:
			return stream.Send(tr.finalReply().encode())
		case <-c.superseded:
			return errSuperseded
		case <-r.t.ctx.Done():
			return errStopping
		}
	}
}

// carryChunk passes one chunk to the handler. A damaged or unexpected chunk cancels the transfer.
// The reply to the sender follows when the handler has returned.
func (r *snapshotReceiver) carryChunk(tr *transfer, c *carrier, stream snapshotServer, in *pooledChunk) error {
	decoded, err := decodeChunk(in.Message.SnapshotChunk)
	switch {
	case err != nil:
		tr.cancel(fmt.Errorf("%w: %w", ErrSnapshotDamaged, err))
		return nil
	case decoded.cancel:
		tr.cancel(fmt.Errorf("%w: the sender has given up", ErrSnapshotBroken))
		return nil
	case decoded.number < tr.nextNumber:
		// Ignore a duplicate chunk.
		return nil
	case decoded.number > tr.nextNumber:
		tr.cancel(fmt.Errorf("%w: got chunk %d, want chunk %d", ErrSnapshotDamaged, decoded.number, tr.nextNumber))
		return nil
	}
	select {
	case tr.chunks <- in:
	case <-tr.ctx.Done():
		return nil
	case <-c.superseded:
		return errSuperseded
	}
	tr.nextNumber++
	r.t.counters.snapshotBytesReceived.Add(uint64(len(decoded.data)))
	return stream.Send(snapshotReply{next: tr.nextNumber}.encode())
}

// finalReply returns the last reply, which tells the sender the handler's result.
func (tr *transfer) finalReply() snapshotReply {
	switch {
	case tr.err == nil:
		return snapshotReply{next: tr.nextNumber, installed: true}
	case errors.Is(tr.err, ErrSnapshotDamaged):
		return snapshotReply{next: tr.nextNumber, refusal: refusalDamaged, message: tr.err.Error()}
	case errors.Is(tr.err, ErrSnapshotBroken):
		return snapshotReply{next: tr.nextNumber, refusal: refusalUnknown, message: tr.err.Error()}
	}
	return snapshotReply{next: tr.nextNumber, refusal: refusalNotWanted, message: tr.err.Error()}
}
