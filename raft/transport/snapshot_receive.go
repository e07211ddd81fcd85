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
	"github.com/flotilla-kv/flotilla/internal/base/wire"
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

// pooledChunk is a message of a stream, in memory from a pool. If nobody calls Free, the garbage
// collector takes the memory.
type pooledChunk = wire.Borrowed[chunkMessage]

// chunkMessage adds the method that wire.Borrowed needs.
type chunkMessage struct{ *flotillav1.SnapshotChunk }

// ResetVT empties the message.
func (m chunkMessage) ResetVT() { m.Reset() }

// readChunks passes the chunks on until the stream ends.
func readChunks(stream snapshotServer, to chan<- *pooledChunk) {
	defer close(to)
	for {
		c := &pooledChunk{Message: chunkMessage{new(flotillav1.SnapshotChunk)}}
		if stream.RecvMsg(c) != nil {
			return
		}
		select {
		case to <- c:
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

// transfer is an incoming snapshot. It outlives the streams that carry it. At most one stream
// carries it at a time, and owns wanted.
type transfer struct {
	key    transferKey
	header SnapshotHeader
	began  time.Time
	ctx    context.Context
	cancel context.CancelCauseFunc
	chunks chan *pooledChunk // from the stream to the handler
	done   chan struct{}     // closed when the handler has returned
	err    error             // the handler's result; valid once done is closed

	wanted uint64 // the number of the next chunk

	// Only the handler's goroutine uses these.
	ended bool         // the handler has read the last chunk
	lent  *pooledChunk // the chunk that the handler has read last; nil: none

	carrier *carrier    // guarded by the receiver's mu; nil: no stream
	expiry  *time.Timer // guarded likewise; cancels a transfer that has no stream for too long
}

// carrier is a stream that carries a transfer.
type carrier struct {
	superseded chan struct{} // closed when another stream takes over
	left       chan struct{} // closed when this stream no longer uses the transfer
}

// finishedMax is how many results are remembered, for senders whose stream broke before they got
// the result.
const finishedMax = 16

// snapshotReceiver manages all incoming snapshots.
type snapshotReceiver struct {
	t *Transport

	mu        sync.Mutex // guards all below
	transfers map[transferKey]*transfer
	active    int           // number of transfers whose handler runs
	finished  []transferKey // transfers whose handler has returned, oldest first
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
		return nil // the stream ended before its first message
	}
	hello := first.Message // never freed, because the envelope and the header may point into it
	from, err := r.t.admit(hello.GetEnvelope())
	if err != nil {
		return err
	}
	header, err := decodeHeader(hello.GetHeader())
	if errors.Is(err, raft.ErrNewerVersion) {
		return stream.Send(snapshotReply{refusal: refusalNotWanted, message: err.Error()}.encode())
	}
	if err != nil {
		return stream.Send(snapshotReply{refusal: refusalDamaged, message: err.Error()}.encode())
	}
	key := transferKey{from: from.from, boot: from.boot, id: hello.GetTransfer()}
	tr, c, refusal := r.attach(key, header, hello.GetNumber())
	if tr == nil {
		return stream.Send(refusal.encode())
	}
	defer r.detach(tr, c)
	return r.carry(tr, c, stream, chunks)
}

// attach finds or begins a transfer and makes the caller its carrier. If it returns no transfer,
// the reply says why.
func (r *snapshotReceiver) attach(key transferKey, header SnapshotHeader, begin uint64) (*transfer, *carrier, snapshotReply) {
	c := &carrier{superseded: make(chan struct{}), left: make(chan struct{})}
	r.mu.Lock()
	tr := r.transfers[key]
	if tr == nil {
		var refusal snapshotReply
		tr, refusal = r.beginLocked(key, header, begin)
		if tr == nil {
			r.mu.Unlock()
			return nil, nil, refusal
		}
	} else {
		r.t.count.snapshotsResumed.Add(1)
	}
	old := tr.carrier
	tr.carrier = c
	if tr.expiry != nil {
		tr.expiry.Stop()
	}
	r.mu.Unlock()
	if old != nil {
		close(old.superseded)
		<-old.left
	}
	return tr, c, snapshotReply{}
}

// beginLocked begins a transfer if the sender is at its first chunk and the limit allows it.
func (r *snapshotReceiver) beginLocked(key transferKey, header SnapshotHeader, begin uint64) (*transfer, snapshotReply) {
	if begin != 0 {
		return nil, snapshotReply{refusal: refusalUnknown, message: "the receiver does not know this transfer, it may have expired"}
	}
	r.replaceLocked(header)
	if r.active >= r.t.opts.Limits.SnapshotReceivesMax {
		r.giveUpOneLocked()
		return nil, snapshotReply{refusal: refusalBusy, message: "the receiver is busy with other snapshots"}
	}
	if !r.t.enter() {
		return nil, snapshotReply{refusal: refusalBusy, message: "the receiver is stopping"}
	}
	tr := &transfer{key: key, header: header, began: r.t.opts.Clock()}
	tr.chunks, tr.done = make(chan *pooledChunk), make(chan struct{})
	tr.ctx, tr.cancel = context.WithCancelCause(r.t.ctx)
	r.transfers[key] = tr
	r.active++
	r.t.count.snapshotsTakenIn.Add(1)
	go r.install(tr)
	return tr, snapshotReply{}
}

// replaceLocked cancels a transfer for the same replica that has no stream, because another sender
// has begun. The new transfer is refused until the handler of the old one has returned, and then
// retried.
func (r *snapshotReceiver) replaceLocked(h SnapshotHeader) {
	for _, tr := range r.transfers {
		if tr.carrier == nil && !tr.isDone() && tr.header.Group == h.Group && tr.header.To == h.To {
			tr.cancel(fmt.Errorf("%w: another sender has taken over", ErrSnapshotBroken))
		}
	}
}

// giveUpOneLocked cancels a transfer without a stream, whose sender may never return. That makes
// room for the next attempt of another sender.
func (r *snapshotReceiver) giveUpOneLocked() {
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

// detach ends the caller's role as carrier. If no other stream continues the transfer within
// SnapshotGrace, it is cancelled.
func (r *snapshotReceiver) detach(tr *transfer, c *carrier) {
	r.mu.Lock()
	if tr.carrier == c {
		tr.carrier = nil
		if !tr.isDone() {
			grace := r.t.opts.Timing.graceAfter(r.t.opts.Clock().Sub(tr.began))
			tr.expiry = time.AfterFunc(grace, func() {
				tr.cancel(fmt.Errorf("%w: the sender did not resume it in time", ErrSnapshotBroken))
			})
		}
	}
	r.mu.Unlock()
	close(c.left)
}

// install runs the handler and records its result.
func (r *snapshotReceiver) install(tr *transfer) {
	defer r.t.wg.Done()
	next := tr.nextCopy
	if r.t.opts.ReuseChunks {
		next = tr.next
	}
	err := r.t.handler.HandleSnapshot(tr.ctx, tr.key.from, tr.header, next)
	tr.takeBack()
	if err == nil && !tr.ended {
		err = errors.New("the handler did not read the whole snapshot")
	}
	if cause := context.Cause(tr.ctx); err != nil && cause != nil {
		err = cause // the handler's error may hide it
	}
	tr.cancel(context.Canceled)
	r.mu.Lock()
	defer r.mu.Unlock()
	tr.err = err
	defer close(tr.done) // last: when the sender hears of the end, Stats show it
	if tr.expiry != nil {
		tr.expiry.Stop()
	}
	r.active--
	r.t.count.snapshotsTakenIn.Add(-1)
	if err != nil {
		r.t.count.snapshotsFailed.Add(1)
	} else {
		r.t.count.snapshotsReceived.Add(1)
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
	tr.takeBack()
	if tr.ended {
		return nil, io.EOF
	}
	select {
	case tr.lent = <-tr.chunks:
		data := tr.lent.Message.GetData()
		tr.ended = tr.lent.Message.GetLast()
		if tr.ended && len(data) == 0 {
			return nil, io.EOF
		}
		return data, nil
	case <-tr.ctx.Done():
		return nil, context.Cause(tr.ctx)
	}
}

// nextCopy is next for a handler that may keep the chunks.
func (tr *transfer) nextCopy() ([]byte, error) {
	data, err := tr.next()
	return bytes.Clone(data), err
}

// takeBack frees the chunk that the handler has read last.
func (tr *transfer) takeBack() {
	if tr.lent != nil {
		tr.lent.Free()
		tr.lent = nil
	}
}

// carry passes the chunks of one stream to the handler and acknowledges them, until the transfer or
// the stream ends.
func (r *snapshotReceiver) carry(tr *transfer, c *carrier, stream snapshotServer, chunks <-chan *pooledChunk) error {
	if err := stream.Send(snapshotReply{next: tr.wanted}.encode()); err != nil {
		return err
	}
	// On a slow link a chunk may take longer than the sender's keepalive, which waits behind it.
	repeat := time.NewTicker(keepaliveTime / 2)
	defer repeat.Stop()
	for {
		select {
		case <-repeat.C:
			if err := stream.Send(snapshotReply{next: tr.wanted}.encode()); err != nil {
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
			return stream.Send(tr.verdict().encode())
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
	piece, err := decodeChunk(in.Message.SnapshotChunk)
	switch {
	case err != nil:
		tr.cancel(fmt.Errorf("%w: %w", ErrSnapshotDamaged, err))
		return nil
	case piece.cancel:
		tr.cancel(fmt.Errorf("%w: the sender has given up", ErrSnapshotBroken))
		return nil
	case piece.number < tr.wanted:
		return nil // a duplicate
	case piece.number > tr.wanted:
		tr.cancel(fmt.Errorf("%w: got chunk %d, want chunk %d", ErrSnapshotDamaged, piece.number, tr.wanted))
		return nil
	}
	select {
	case tr.chunks <- in:
	case <-tr.ctx.Done():
		return nil
	case <-c.superseded:
		return errSuperseded
	}
	tr.wanted++
	r.t.count.snapshotBytesReceived.Add(uint64(len(piece.data)))
	return stream.Send(snapshotReply{next: tr.wanted}.encode())
}

// verdict returns the last reply, which tells the sender the handler's result.
func (tr *transfer) verdict() snapshotReply {
	switch {
	case tr.err == nil:
		return snapshotReply{next: tr.wanted, installed: true}
	case errors.Is(tr.err, ErrSnapshotDamaged):
		return snapshotReply{next: tr.wanted, refusal: refusalDamaged, message: tr.err.Error()}
	case errors.Is(tr.err, ErrSnapshotBroken):
		return snapshotReply{next: tr.wanted, refusal: refusalUnknown, message: tr.err.Error()}
	}
	return snapshotReply{next: tr.wanted, refusal: refusalNotWanted, message: tr.err.Error()}
}
