package ownclient

import (
	"context"
	"errors"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

// localConn is the connection of a node's client to the node itself. Like a stream, it
// delivers responses in batches from one goroutine: responses that arrive during a delivery
// are delivered together.
type localConn struct {
	submit  func([]*flotillav1.Request, func(*flotillav1.Response))
	deliver func([]*flotillav1.Response, error)
	// ctx is canceled by Close.
	ctx  context.Context
	stop context.CancelFunc
	// done is closed when the goroutine has ended.
	done chan struct{}

	mu        sync.Mutex // mu guards responses.
	responses []*flotillav1.Response
	// arrived signals that there are responses to deliver.
	arrived chan struct{}
}

func newLocalConn(submit func([]*flotillav1.Request, func(*flotillav1.Response)), deliver func([]*flotillav1.Response, error)) *localConn {
	c := &localConn{submit: submit, deliver: deliver, done: make(chan struct{}), arrived: make(chan struct{}, 1)}
	c.ctx, c.stop = context.WithCancel(context.Background())
	go c.run()
	return c
}

// Send passes the requests to the node's groups. The client and the groups limit how many
// can wait for a response.
func (c *localConn) Send(requests []*flotillav1.Request) error {
	if c.ctx.Err() != nil {
		return errLocalClosed
	}
	c.submit(requests, c.enqueue)
	return nil
}

var errLocalClosed = errors.New("the connection within the node is closed")

func (c *localConn) enqueue(r *flotillav1.Response) {
	c.mu.Lock()
	c.responses = append(c.responses, r)
	c.mu.Unlock()
	wakeup.Send(c.arrived)
}

func (c *localConn) run() {
	defer close(c.done)
	var reusable []*flotillav1.Response
	for {
		select {
		case <-c.arrived:
		case <-c.ctx.Done():
			c.deliver(nil, errLocalClosed)
			return
		}
		c.mu.Lock()
		batch := c.responses
		c.responses = reusable[:0]
		c.mu.Unlock()
		if len(batch) > 0 {
			c.deliver(batch, nil)
		}
		clear(batch)
		reusable = batch
	}
}

// Close ends the connection. After it has returned, nothing is delivered any more.
func (c *localConn) Close() error {
	c.stop()
	<-c.done
	return nil
}
