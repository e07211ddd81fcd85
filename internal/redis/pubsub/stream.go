package pubsub

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

const (
	// openTimeout is the timeout for opening a stream.
	openTimeout = 2 * time.Second
	// openPause is the delay between attempts to open a stream.
	openPause = 50 * time.Millisecond

	// batchBytesMax limits the size of a batch. A larger message is sent by itself.
	batchBytesMax = 256 << 10
)

var (
	errNoAddress       = errors.New("pubsub: the shard map does not name the node")
	errUnexpectedReply = errors.New("pubsub: the node's reply does not fit what was sent")
)

// run sends the queued pub/sub messages to one other node, and keeps a gRPC stream open for that. It also keeps reconnecting
// to a silent node (one that has stopped responding), to find out when it is back.
func (p *peer) run(ctx context.Context) {
	for p.wait(ctx) {
		_ = p.exchange(ctx) // All failures have the same remedy.
		p.handleFailure()
		_ = tick.Sleep(ctx, openPause)
		// Refresh the peers, which stops this one if its node has been removed.
		p.hub.peers()
	}
	p.close()
}

// wait blocks until a stream is needed. It returns false if ctx is done.
func (p *peer) wait(ctx context.Context) bool {
	for ctx.Err() == nil {
		p.mu.Lock()
		isNeeded := len(p.queue) > 0 || p.silent
		p.mu.Unlock()
		if isNeeded {
			return true
		}
		select {
		case <-p.workSignal:
		case <-ctx.Done():
		}
	}
	return false
}

// exchange opens a stream, and uses it until it breaks.
func (p *peer) exchange(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	openTimer := time.AfterFunc(openTimeout, cancel)
	defer openTimer.Stop()
	stream, firstReply, err := p.open(ctx)
	if err != nil {
		return err
	}
	openTimer.Stop()
	if !p.handleResponse(firstReply) {
		return errUnexpectedReply
	}
	ended := make(chan error, 1)
	go func() {
		defer cancel()
		ended <- p.receiveReplies(stream)
	}()
	p.sendBatches(ctx, stream)
	cancel()
	return <-ended
}

// open opens a stream, and returns it with the response to its first batch.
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
	p.lease = lease{requestTime: time.Now()}
	p.mu.Unlock()
	stream.Send(&flotillav1.PublishBatch{Envelope: envelope, Ask: true, SentAt: p.hub.clock.now()})
	// If Send has failed, Recv returns the error.
	firstReply, err := stream.Recv()
	return stream, firstReply, err
}

func (p *peer) dial() (grpc.ClientConnInterface, error) {
	if m := p.hub.options.Map(); m != nil {
		if node, ok := m.Node(p.node); ok && node.Addr != "" {
			return p.hub.options.Dial(node.Addr)
		}
	}
	return nil, errNoAddress
}

// sendBatches sends messages until the stream breaks.
func (p *peer) sendBatches(ctx context.Context, stream flotillav1.PubSub_PublishClient) {
	for {
		batch := p.nextBatch()
		if batch == nil {
			select {
			case <-p.workSignal:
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

// nextBatch returns the batch to send now, nil if there is none.
func (p *peer) nextBatch() *flotillav1.PublishBatch {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	batch := &flotillav1.PublishBatch{SentAt: p.hub.clock.at(now), AwaitedUntil: p.hub.clock.at(p.lastProgress.Add(responseTimeout))}
	p.expire(now)
	needsRoundTrip := now.Sub(p.lastResponse) > offsetWindow
	for size := 0; p.inFlight < len(p.queue); p.inFlight++ {
		e := &p.queue[p.inFlight]
		if needsRoundTrip || !p.lease.allows(e.message) {
			p.lease.renew(now)
			break
		}
		size += e.bytes()
		if len(batch.Messages) > 0 && size > batchBytesMax {
			break
		}
		batch.Messages = append(batch.Messages, e.message.Publication)
		if e.tally == nil {
			batch.Abandoned = uint32(len(batch.Messages))
		}
	}
	if !p.lease.fill(batch, now) && len(batch.Messages) == 0 {
		return nil
	}
	return batch
}

// receiveReplies processes the node's responses until the stream breaks.
func (p *peer) receiveReplies(stream flotillav1.PubSub_PublishClient) error {
	for {
		r, err := stream.Recv()
		if err != nil {
			return err
		}
		if !p.handleResponse(r) {
			return errUnexpectedReply
		}
	}
}

// handleResponse processes a response. It returns false if the response is invalid.
func (p *peer) handleResponse(r *flotillav1.PublishReply) bool {
	receivers := r.Receivers
	p.mu.Lock()
	if len(receivers) > p.inFlight || (r.Interest != nil && !p.lease.apply(r.Interest)) {
		p.mu.Unlock()
		return false
	}
	tallies := make([]*tally, len(receivers))
	for i := range receivers {
		tallies[i] = p.queue[i].tally
	}
	p.inFlight -= len(receivers)
	p.remove(0, len(receivers))
	// unwanted holds the tallies of the queued messages that the new interest rules out.
	var unwanted []*tally
	if r.Interest != nil {
		unwanted = p.removeUnwanted()
		p.wake()
	}
	p.lastResponse = time.Now()
	p.lastProgress = p.lastResponse
	if p.silent {
		p.silent = false
		p.progressTimer.Reset(responseTimeout)
	}
	p.mu.Unlock()
	for i, t := range tallies {
		if t != nil {
			t.add(int(receivers[i]))
		}
	}
	reportNoReceivers(unwanted)
	return true
}

// handleFailure cleans up after a stream has failed. It drops the messages in flight, because resending could deliver
// them twice.
func (p *peer) handleFailure() {
	p.mu.Lock()
	p.lease = lease{}
	var waiting []*tally
	if len(p.queue) > 0 {
		waiting = p.markSilent()
	}
	dropCount := p.inFlight
	p.inFlight = 0
	p.drop(0, dropCount)
	p.expire(time.Now())
	p.mu.Unlock()
	reportNoReceivers(waiting)
}

// close drops the queue, and releases all waiting publishers.
func (p *peer) close() {
	p.mu.Lock()
	p.closed = true
	waiting := p.markSilent()
	p.progressTimer.Stop()
	p.inFlight = 0
	p.drop(0, len(p.queue))
	p.mu.Unlock()
	reportNoReceivers(waiting)
}
