package pubsub

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

const (
	openTime   = 2 * time.Second       // for opening a stream
	openPause  = 50 * time.Millisecond // between two attempts
	openPauses = time.Second           // the same, to a node whose release does not know the service

	batchBytesMax = 256 << 10 // a larger message is a batch of its own
)

var (
	errNoAddress = errors.New("pubsub: the shard map does not name the node")
	errTooMany   = errors.New("pubsub: the node has answered messages that were not sent")
)

// run keeps a stream to the node open while there is something to send. While the node is silent, it tries to
// reach it, so that publishers wait for its answers again.
func (p *peer) run(ctx context.Context) {
	for p.wait(ctx) {
		err := p.exchange(ctx)
		pause := openPause
		if p.broken(err) {
			pause = openPauses
		}
		_ = tick.Sleep(ctx, pause)
		p.hub.peers() // ends this one if the node is gone
	}
	p.close()
}

// wait returns when there is a reason to open a stream, or false at the end.
func (p *peer) wait(ctx context.Context) bool {
	for ctx.Err() == nil {
		p.mu.Lock()
		needed := len(p.queue) > 0 || p.silent
		p.mu.Unlock()
		if needed {
			return true
		}
		select {
		case <-p.work:
		case <-ctx.Done():
		}
	}
	return false
}

// exchange opens a stream, and uses it until it breaks.
func (p *peer) exchange(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	opening := time.AfterFunc(openTime, cancel)
	defer opening.Stop()
	stream, err := p.open(ctx)
	if err != nil {
		return err
	}
	opening.Stop()
	p.answered(nil)
	ended := make(chan error, 1)
	go func() {
		defer cancel()
		ended <- p.listen(stream)
	}()
	p.feed(ctx, stream)
	cancel()
	return <-ended
}

// open returns a stream whose first batch the node has answered.
func (p *peer) open(ctx context.Context) (flotillav1.PubSub_PublishClient, error) {
	conn, err := p.dial()
	if err != nil {
		return nil, err
	}
	stream, err := flotillav1.NewPubSubClient(conn).Publish(ctx, grpc.WaitForReady(true))
	if err != nil {
		return nil, err
	}
	cluster, self := p.hub.options.Identity()
	stream.Send(&flotillav1.PublishBatch{Envelope: &flotillav1.Envelope{ClusterId: cluster, FromNode: uint64(self), ToNode: uint64(p.node)}})
	_, err = stream.Recv() // also has the error of Send
	return stream, err
}

func (p *peer) dial() (grpc.ClientConnInterface, error) {
	if m := p.hub.options.Map(); m != nil {
		if node, ok := m.Node(p.node); ok && node.Addr != "" {
			return p.hub.options.Dial(node.Addr)
		}
	}
	return nil, errNoAddress
}

// feed sends messages until the stream breaks.
func (p *peer) feed(ctx context.Context, stream flotillav1.PubSub_PublishClient) {
	for {
		messages := p.next()
		if len(messages) == 0 {
			select {
			case <-p.work:
				continue
			case <-ctx.Done():
				return
			}
		}
		if err := stream.Send(&flotillav1.PublishBatch{Messages: messages}); err != nil {
			return
		}
	}
}

// next returns the messages to send now.
func (p *peer) next() (batch []*flotillav1.Publication) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expire(time.Now())
	for size := 0; p.sent < len(p.queue); p.sent++ {
		e := &p.queue[p.sent]
		size += e.bytes()
		if len(batch) > 0 && size > batchBytesMax {
			break
		}
		batch = append(batch, e.message)
	}
	return batch
}

// listen takes the node's answers until the stream breaks.
func (p *peer) listen(stream flotillav1.PubSub_PublishClient) error {
	for {
		r, err := stream.Recv()
		if err != nil {
			return err
		}
		if !p.answered(r.GetReceivers()) {
			return errTooMany
		}
	}
}

// answered takes the answer to a batch. It returns false if the node has answered more messages than it got.
func (p *peer) answered(receivers []uint32) bool {
	p.mu.Lock()
	if len(receivers) > p.sent {
		p.mu.Unlock()
		return false
	}
	tallies := make([]*tally, len(receivers))
	for i := range receivers {
		tallies[i] = p.queue[i].tally
	}
	p.sent -= len(receivers)
	p.remove(0, len(receivers))
	p.alive = time.Now()
	if p.silent {
		p.silent, p.old = false, false
		p.late.Reset(answerTime)
	}
	p.mu.Unlock()
	for i, t := range tallies {
		if t != nil {
			t.add(int(receivers[i]))
		}
	}
	return true
}

// broken drops the messages that were sent, because the node may have got them. It reports whether the node's
// release does not know the service.
func (p *peer) broken(err error) (old bool) {
	old = status.Code(err) == codes.Unimplemented
	p.mu.Lock()
	p.old = old
	var waiting []*tally
	if len(p.queue) > 0 {
		waiting = p.fallSilent()
	}
	gone := p.sent
	if old {
		gone = len(p.queue)
	}
	p.sent = 0
	p.drop(0, gone)
	p.expire(time.Now())
	p.mu.Unlock()
	addNone(waiting)
	return old
}

// close drops the queue and ends all waits.
func (p *peer) close() {
	p.mu.Lock()
	p.closed = true
	waiting := p.fallSilent()
	p.late.Stop()
	p.sent = 0
	p.drop(0, len(p.queue))
	p.mu.Unlock()
	addNone(waiting)
}
