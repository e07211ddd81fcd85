package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

// Each node has an internal client, with which it finishes the transactions of dead clients.

// sendTimeout is the default timeout of a node's own requests.
const sendTimeout = 2 * time.Second

// newInternalClient returns the node's internal client, which lives as long as the node's process.
func (n *node) newInternalClient() *client {
	c := &client{w: n.w, num: n.num, node: n, process: n.process}
	c.options = routing.Options{Rand: rand.New(rand.NewPCG(uint64(n.num)<<32|n.boot, 0x6f776e)).Uint64}
	c.options.PreferZone = n.zone()
	c.deliver = func(d routing.Delivery) {
		done := d.Call.Owner.(func(*flotillav1.Response, error))
		if d.Failure != nil {
			done(nil, noAnswerError{d.Failure.Message})
			return
		}
		done(d.Response, nil)
	}
	c.start()
	return c
}

// noAnswerError is the failure of an internal client's call. Only scenarios look at the message of its last attempt.
type noAnswerError struct{ message string }

func (noAnswerError) Error() string { return "no answer" }

// request sends a request through the node's internal client.
func (n *node) request(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	timeout := sendTimeout
	if ms := q.GetTimeoutMs(); ms > 0 {
		timeout = time.Duration(ms) * time.Millisecond
	}
	if q.GetTxn().GetAfter().GetSeq() != 0 {
		n.w.counts.Turns++
	}
	var delay time.Duration
	if delayMax := n.w.txns.decisionDelayMax; delayMax > 0 && q.GetTxn().GetStep() == flotillav1.Txn_RESOLVE {
		delay = n.w.upTo(delayMax)
	}
	// Use a new event, because done must not be called before request returns.
	n.schedule(delay, func() {
		c := n.internalClient
		c.router.MapChanged(c.now(), n.control.shardMap)
		c.openCalls++
		c.router.Submit(c.now(), &routing.Call{Request: q, Deadline: c.now().Add(timeout), Owner: done})
		c.handleRouterOutput()
		n.runUntilIdle()
	})
}

// waitForMap waits until the client's node has a newer shard map than the client, and then passes that map to the
// router. Only internal clients use it.
func (c *client) waitForMap() {
	if c.awaitsMap {
		return
	}
	c.awaitsMap = true
	c.schedule(controlEvery/2, func() {
		c.awaitsMap = false
		clientMap, nodeMap := c.router.Map(), c.node.control.shardMap
		switch {
		case nodeMap != nil && (clientMap == nil || nodeMap.Revision > clientMap.Revision):
			c.router.MapChanged(c.now(), nodeMap)
			c.handleRouterOutput()
		case c.openCalls > 0:
			c.waitForMap()
		}
	})
}

// allClients returns the external clients and the internal clients of all running nodes.
func (w *world) allClients() []*client {
	clients := slices.Clone(w.clients)
	for _, n := range w.upNodes() {
		clients = append(clients, n.internalClient)
	}
	return clients
}
