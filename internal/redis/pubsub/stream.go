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
	errReply     = errors.New("pubsub: the node's reply does not fit what was sent")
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
	stream, first, err := p.open(ctx)
	if err != nil {
		return err
	}
	opening.Stop()
	if !p.answered(first) {
		return errReply
	}
	ended := make(chan error, 1)
	go func() {
		defer cancel()
		ended <- p.listen(stream)
	}()
	p.feed(ctx, stream)
	cancel()
	return <-ended
}

// open returns a stream, and the answer to its first batch.
func (p *peer) open(ctx context.Context) (flotillav1.PubSub_PublishClient, *flotillav1.PublishReply, error) {
	conn, err := p.dial()
	if err != nil {
		return nil, nil, err
	}
	stream, err := flotillav1.NewPubSubClient(conn).Publish(ctx, grpc.WaitForReady(true))
	if err != nil {
		return nil, nil, err
	}
	cluster, self := p.hub.options.Identity()
	envelope := &flotillav1.Envelope{ClusterId: cluster, FromNode: uint64(self), ToNode: uint64(p.node)}
	p.mu.Lock()
	p.lease = lease{asked: time.Now()}
	p.mu.Unlock()
	stream.Send(&flotillav1.PublishBatch{Envelope: envelope, Ask: true})
	first, err := stream.Recv() // also has the error of Send
	return stream, first, err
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
		batch := p.next()
		if batch == nil {
			select {
			case <-p.work:
				continue
			case <-ctx.Done():
				return
			}
		}
		if err := stream.Send(batch); err != nil {
			return
		}
	}
}

// next returns the batch to send now, nil if there is none.
func (p *peer) next() *flotillav1.PublishBatch {
	p.mu.Lock()
	defer p.mu.Unlock()
	now, batch := time.Now(), new(flotillav1.PublishBatch)
	p.expire(now)
	for size := 0; p.sent < len(p.queue); p.sent++ {
		e := &p.queue[p.sent]
		if !p.lease.lets(e.message) {
			p.lease.renew(now)
			break
		}
		size += e.bytes()
		if len(batch.Messages) > 0 && size > batchBytesMax {
			break
		}
		batch.Messages = append(batch.Messages, e.message.Publication)
	}
	if !p.lease.fill(batch, now) && len(batch.Messages) == 0 {
		return nil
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
		if !p.answered(r) {
			return errReply
		}
	}
}

// answered takes a reply. It returns false if that cannot be right.
func (p *peer) answered(r *flotillav1.PublishReply) bool {
	receivers := r.Receivers
	p.mu.Lock()
	if len(receivers) > p.sent || r.Interest != nil && !p.lease.apply(r.Interest) {
		p.mu.Unlock()
		return false
	}
	tallies := make([]*tally, len(receivers))
	for i := range receivers {
		tallies[i] = p.queue[i].tally
	}
	p.sent -= len(receivers)
	p.remove(0, len(receivers))
	var unwanted []*tally
	if r.Interest != nil {
		unwanted = p.leaveOut()
		p.wake()
	}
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
	addNone(unwanted)
	return true
}

// broken drops the messages that were sent, because the node may have got them. It reports whether the node's
// release does not know the service.
func (p *peer) broken(err error) (old bool) {
	old = status.Code(err) == codes.Unimplemented
	p.mu.Lock()
	p.old, p.lease = old, lease{}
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
