package transport

import (
	"cmp"
	"context"
	"errors"
	"runtime"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/detour"
)

// batchStream is an outgoing stream of Raft messages. One goroutine sends on it.
type batchStream struct {
	*outgoingStream
	pc      *peerConn
	client  grpc.ClientStreamingClient[flotillav1.RaftBatch, flotillav1.RaftClosed]
	encoder batchEncoder
}

// openBatchStream opens a stream, and sends its first batch. The caller must end or finish the stream.
func (pc *peerConn) openBatchStream(ctx context.Context, conn *grpc.ClientConn, first *flotillav1.RaftBatch) (*batchStream, error) {
	ctx, cancel := context.WithCancel(ctx)
	client, err := flotillav1.NewRaftTransportClient(conn).Messages(ctx)
	if err != nil {
		cancel()
		return nil, err
	}
	s := &batchStream{outgoingStream: watchStream(ctx, cancel, client), pc: pc, client: client}
	if client.Send(first) != nil {
		return nil, s.end()
	}
	pc.t.counters.batchesSent.Add(1)
	pc.t.counters.streamsOpened.Add(1)
	pc.t.log.Debug("stream to peer opened", "peer", pc.p.id, "addr", pc.addr, "detour", first.IsDetour)
	return s, nil
}

// send sends one batch. stub is the number of its last message if that takes the detour, and otherwise 0.
func (s *batchStream) send(ms []raft.Message, stub uint64) error {
	batch := s.encoder.encode(nil, ms)
	batch.Stub = stub
	err := s.client.Send(batch)
	s.encoder.release()
	count := &s.pc.t.counters
	if err != nil {
		count.droppedUnreachable.Add(uint64(len(ms)))
		return err
	}
	count.batchesSent.Add(1)
	count.messagesSent.Add(uint64(len(ms)))
	count.bytesSent.Add(uint64(batchBytes(ms)))
	return nil
}

// messageSender sends the queued Raft messages of a peer on one gRPC stream, the main stream. Messages with large entries go
// to a second connection, the detour, and leave only a placeholder, their stub, on the main stream.
type messageSender struct {
	*batchStream
	// sentLevel is the feature level that this node required when the stream began.
	sentLevel uint32
	batch     []raft.Message
	detour    *detourSender
}

// sendMessages runs one main stream until it or its detour breaks.
func (pc *peerConn) sendMessages(idle <-chan struct{}) error {
	first := &flotillav1.RaftBatch{Envelope: pc.t.envelopeTo(pc.p.id), Pair: pc.t.lastPair.Add(1)}
	stream, err := pc.openBatchStream(pc.ctx, pc.messages, first)
	if err != nil {
		return err
	}
	s := &messageSender{batchStream: stream, sentLevel: first.Envelope.OldestProtocol, detour: newDetourSender(stream, first.Pair)}
	for err == nil {
		err = s.sendNext(idle)
	}
	if errors.Is(err, errIdle) {
		defer s.detour.wait()
		return s.finish(s.client)
	}
	err = s.end()
	return cmp.Or(s.detour.wait(), err)
}

// sendNext waits until messages are queued, and sends as many as fit in one batch.
func (s *messageSender) sendNext(idle <-chan struct{}) error {
	pc := s.pc
	for {
		if s.ctx.Err() != nil {
			return s.ctx.Err()
		}
		s.batch = pc.p.take(s.batch[:0], pc.t.opts.Limits.BatchBytes)
		if len(s.batch) > 0 {
			break
		}
		select {
		case <-pc.p.wake:
			// Yield, so that other goroutines can add their messages to the batch.
			runtime.Gosched()
		case <-idle:
			return errIdle
		case <-s.ctx.Done():
			return s.ctx.Err()
		}
	}
	defer clear(s.batch)
	if pc.isOutdated(s.sentLevel) {
		pc.t.counters.droppedUnreachable.Add(uint64(len(s.batch)))
		return context.Canceled
	}
	return s.split(s.batch)
}

// split replaces the messages that take the detour by their stubs, and sends the result. Each stub ends a batch.
func (s *messageSender) split(ms []raft.Message) error {
	s.detour.forgetIdleGroups(s.pc.t.opts.Clock())
	batch := ms[:0]
	for i := range ms {
		switch route, stub := s.detour.offer(&ms[i]); route {
		case detour.Main:
			batch = append(batch, ms[i])
		case detour.Detour:
			if err := s.send(append(batch, detour.Stub(ms[i])), stub); err != nil {
				return err
			}
			batch = batch[:0]
		case detour.None:
			s.pc.t.counters.droppedQueueFull.Add(1)
		}
	}
	if len(batch) == 0 {
		return nil
	}
	return s.send(batch, 0 /* stub */)
}
