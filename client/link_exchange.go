package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

// exchangesMax limits the concurrent exchanges (single-message streams, see below) of a link. Each takes some memory at
// the node, even while it waits.
const exchangesMax = 32

// exchange is a gRPC stream that carries a single message of large requests. A node that has no memory for a message
// does not read it, and can refuse it only by ending the stream. Each message has its own stream, so such a refusal
// affects no other message. The stream's deadline also tells the node to refuse the message before the callers give up,
// so they learn that it had no effect.
type exchange struct {
	link     *link
	ids      []uint64
	deadline time.Time
}

// exchangeAll sends the large requests of a link until it ends.
func (l *link) exchangeAll(ctx context.Context, conn *grpcConn) {
	var receivers sync.WaitGroup
	defer receivers.Wait()
	slots := make(chan struct{}, exchangesMax)
	for ctx.Err() == nil {
		// This cannot block for ever, because all exchanges end with ctx.
		slots <- struct{}{}
		x := &exchange{link: l}
		requests := x.pack(l.large.next(ctx))
		if len(requests) == 0 {
			<-slots
			continue
		}
		streamCtx, cancel := context.WithDeadline(ctx, x.deadline)
		stream, err := flotillav1.NewKVClient(conn.cc).Batch(streamCtx)
		receivers.Go(func() {
			if err == nil {
				x.receive(stream)
			} else {
				x.fail(err)
			}
			cancel()
			<-slots
		})
		// Send returns at once for the first message, which gRPC buffers. Sending an empty second message blocks until
		// the first has left. This keeps exchanges from competing for a slow link. If sending fails, the receiving
		// goroutine gets the error.
		if err == nil && stream.Send(&flotillav1.BatchRequest{ClusterId: conn.clusterID, Requests: requests}) == nil {
			_ = stream.Send(new(flotillav1.BatchRequest))
		}
	}
}

// pack returns the requests for the exchange. It refuses those that have used up most of their time in the queue.
func (x *exchange) pack(requests []*flotillav1.Request, queuedAt []time.Time) (packed []*flotillav1.Request) {
	for i, q := range requests {
		if x.link.refuseIfExpired(q, queuedAt[i]) {
			continue
		}
		if end := queuedAt[i].Add(patienceOf(q) + time.Duration(q.GraceMs)*time.Millisecond); end.After(x.deadline) {
			x.deadline = end
		}
		x.ids = append(x.ids, q.Id)
		packed = append(packed, q)
	}
	return packed
}

// receive passes the node's messages on until all requests are answered.
func (x *exchange) receive(stream flotillav1.KV_BatchClient) {
	for unanswered := len(x.ids); unanswered > 0; {
		m, err := stream.Recv()
		switch {
		case err == nil:
			for _, r := range m.Responses {
				if r.WaitCheck == nil {
					unanswered--
				}
			}
			x.link.handleResponses(m.Responses)
			continue
		case len(stream.Trailer().Get(protocol.UnreadTrailer)) == 0:
			x.fail(err)
		case status.Code(err) == codes.ResourceExhausted:
			x.link.failRequests(flotillav1.Code_INVALID, status.Convert(err).Message(), x.ids...)
		default:
			x.link.failRequests(flotillav1.Code_BUSY, status.Convert(err).Message(), x.ids...)
		}
		return
	}
}

// fail ends the link, unless the stream has merely reached its deadline. In that case its calls have timed out too.
func (x *exchange) fail(err error) {
	if status.Code(err) != codes.DeadlineExceeded && time.Now().Before(x.deadline) {
		if err = markOtherCluster(err); errors.Is(err, routing.ErrForeign) {
			x.link.failRequests(flotillav1.Code_UNAVAILABLE, err.Error(), x.ids...)
		}
		x.link.handleSideDelivery(nil, err)
	}
}
