package transport

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/detour"
)

// If two detours in a row end within detourFailureInterval, the next one opens only after detourPause. Meanwhile large entries use the
// main stream, so they arrive even if every detour fails.
const (
	detourFailureInterval = time.Minute
	detourPause           = 2 * time.Second
)

// detourSender sends large log entries on a second connection, the detour, so that they do not delay the pings and the other
// groups on the main stream. The main stream carries a numbered placeholder for each such message, its stub. The detour
// opens for its first message. If it fails, it ends the main stream too, so that the peer stops waiting.
type detourSender struct {
	main *batchStream
	pair uint64
	// cautionUntil is set if this detour replaces one that was in use. If it ends before that time, the next one is cautious.
	cautionUntil time.Time
	// isCautious is true if the detour pauses before it connects, and takes no message before it is open.
	isCautious bool
	// wake is signaled when a message is queued.
	wake chan struct{}

	// Only the goroutine of the main stream uses the next three fields.
	chooser     detour.Chooser
	forgottenAt time.Time
	// ended receives the result of run. It is nil before that has started.
	ended chan error

	// mu guards the fields below.
	mu     sync.Mutex
	isOpen bool
	queue  queue
	// lastStub is the number of the last message that was queued. Those in the queue have consecutive numbers.
	lastStub uint64
}

func newDetourSender(main *batchStream, pair uint64) *detourSender {
	pc := main.pc
	d := &detourSender{main: main, pair: pair, wake: make(chan struct{}, 1), queue: newQueue(&pc.t.opts)}
	if previous := pc.detour.Load(); previous != nil && previous.ended != nil {
		now := pc.t.opts.Clock()
		d.isCautious = now.Before(previous.cautionUntil)
		d.cautionUntil = now.Add(detourFailureInterval)
	}
	pc.detour.Store(d)
	return d
}

// offer returns the route of a message. If that is the detour, it queues the message and returns the number of its stub.
func (d *detourSender) offer(m *raft.Message) (route detour.Route, stub uint64) {
	if route := d.chooser.Choose(m); route != detour.Detour {
		return route, 0
	}
	if d.ended == nil {
		d.ended = make(chan error, 1)
		go func() { d.ended <- d.run() }()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.isCautious && !d.isOpen {
		return detour.Main, 0
	}
	// A full queue drops new messages. Dropping the oldest would make followers refuse the rest, after it has crossed the
	// link. The last quarter is for groups that have nothing in flight. Their message may be the one that exceeds the limit,
	// so that even a large one does not starve.
	needed := 0
	if !d.chooser.IsFirst(m.Group) {
		needed = messageBytes(m) + d.queue.bytes/3
	}
	if !d.queue.hasRoom(needed) {
		d.chooser.Drop(m.Group)
		return detour.None, 0
	}
	d.queue.add(*m, messageBytes(m))
	d.lastStub++
	wakeup.Send(d.wake)
	return detour.Detour, d.lastStub
}

// forgetIdleGroups lets the chooser forget groups, at most once a second.
func (d *detourSender) forgetIdleGroups(now time.Time) {
	if now.Sub(d.forgottenAt) > time.Second {
		d.forgottenAt = now
		d.chooser.ForgetIdle()
	}
}

// setOpen also reports whether the detour has taken any message.
func (d *detourSender) setOpen(isOpen bool) (isUsed bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.isOpen = isOpen
	return d.lastStub > 0
}

// run returns when the main stream has ended. It returns an error if the detour was the cause.
func (d *detourSender) run() error {
	for {
		if d.isCautious && tick.Sleep(d.main.ctx, detourPause) != nil {
			return nil
		}
		err := d.connectAndSend()
		if d.main.ctx.Err() != nil {
			return nil
		}
		if isUsed := d.setOpen(false); isUsed || !d.isCautious {
			d.main.cancel()
			return fmt.Errorf("the connection for large entries: %w", err)
		}
	}
}

// connectAndSend uses a new connection, because an earlier one may be half open.
func (d *detourSender) connectAndSend() error {
	pc := d.main.pc
	lifetime, closeSocket := context.WithCancel(d.main.ctx)
	defer closeSocket()
	conn, err := pc.t.newConn(pc.addr, pc.t.dialUntil(lifetime), grpc.WithWriteBufferSize(messagesWriteBytes))
	if err != nil {
		return err
	}
	defer func() {
		// With a full socket, Close would wait for five seconds, and so would the next main stream.
		closeSocket()
		conn.Close()
	}()
	stream, err := pc.openBatchStream(d.main.ctx, conn, &flotillav1.RaftBatch{Envelope: pc.t.envelopeTo(pc.p.id), Pair: d.pair, IsDetour: true})
	if err != nil {
		return err
	}
	d.setOpen(true)
	for {
		if m, stub, ok := d.take(); ok {
			if stream.send([]raft.Message{m}, stub) != nil {
				return stream.end()
			}
			continue
		}
		select {
		case <-d.wake:
		case <-stream.ctx.Done():
			return stream.end()
		}
	}
}

// dialUntil returns a function that dials sockets, and closes them when their lifetime ends.
func (t *Transport) dialUntil(lifetime context.Context) dialFunc {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		socket, err := t.dial(ctx, addr)
		if err == nil {
			context.AfterFunc(lifetime, func() { socket.Close() })
		}
		return socket, err
	}
}

func (d *detourSender) take() (m raft.Message, stub uint64, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.queue.count == 0 {
		return m, 0, false
	}
	m = d.queue.pop()
	return m, d.lastStub - uint64(d.queue.count), true
}

// queued measures the messages that wait. d may be nil.
func (d *detourSender) queued() (count, bytes int) {
	if d == nil {
		return 0, 0
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.queue.count, d.queue.bytes
}

// wait returns the result of run, and drops the queue. The main stream must have ended.
func (d *detourSender) wait() error {
	if d.ended == nil {
		return nil
	}
	err := <-d.ended
	d.mu.Lock()
	defer d.mu.Unlock()
	d.main.pc.t.counters.droppedUnreachable.Add(uint64(d.queue.clear()))
	return err
}
