package admit

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"time"
)

const (
	nameBytesMax = 64
	// clientsMax limits the size of a sample. Further clients are summed up by port.
	clientsMax = 1 << 15
)

// counters count what a client connection (an Owner) has done since it was opened. Gate.Sample reports their growth during
// an interval, for "flotilla top".
type counters struct {
	requests, refusals atomic.Int64
	received, sent     atomic.Int64
	// waited is the sum of the finished waits, in nanoseconds.
	waited atomic.Int64
	// limitWaiters is the number of requests that wait for the rate of their user.
	limitWaiters atomic.Int64
	// timed is the processor time of programs and scans, in nanoseconds.
	timed atomic.Int64
}

// SetName sets the name that the client has given itself, such as its user agent.
func (o *Owner) SetName(name string) {
	if o == nil {
		return
	}
	o.gate.mu.Lock()
	defer o.gate.mu.Unlock()
	o.name = strings.Clone(name[:min(len(name), nameBytesMax)])
}

// CountRequests counts requests that have arrived.
func (o *Owner) CountRequests(n int) {
	if o != nil {
		o.counters.requests.Add(int64(n))
	}
}

// CountRefusal counts work that was refused for lack of memory. Errors from this package are counted already.
func (o *Owner) CountRefusal() {
	if o != nil {
		o.counters.refusals.Add(1)
		o.gate.refusals.Add(1)
	}
}

// CountReceived counts bytes from the client. It must be called as they arrive, not once for a large message,
// because it tells the gate that the client is not stalled.
func (o *Owner) CountReceived(bytes int) {
	if o != nil {
		o.counters.received.Add(int64(bytes))
	}
}

// CountSent is like CountReceived, for bytes to the client.
func (o *Owner) CountSent(bytes int) {
	if o != nil {
		o.counters.sent.Add(int64(bytes))
	}
}

// CountTime counts the processor time of a program or scan, on any node. It is not a method, because Owner is public.
func CountTime(o *Owner, used time.Duration) {
	if o != nil {
		o.counters.timed.Add(int64(used))
	}
}

// BeginLimitWait counts a request that waits for the rate of its user, until EndLimitWait.
func BeginLimitWait(o *Owner) {
	if o != nil {
		o.counters.limitWaiters.Add(1)
	}
}

// EndLimitWait counts the end of such a wait.
func EndLimitWait(o *Owner, waited time.Duration) {
	if o != nil {
		o.counters.limitWaiters.Add(-1)
		o.counters.waited.Add(int64(waited))
	}
}

// CountLimitRefusal counts work that a limit of its user has refused. That is no sign of an overloaded node.
func CountLimitRefusal(o *Owner) {
	if o != nil {
		o.counters.refusals.Add(1)
	}
}

// Client identifies connections that probably belong to one application.
type Client struct {
	Port             Port
	User, Host, Name string
	login            string
}

// LoginOf returns what SetLogin has recorded for a client.
func LoginOf(c Client) string { return c.login }

// Usage is what a client has done during a sample.
type Usage struct {
	Requests, Refusals       int64
	ReceivedBytes, SentBytes int64
	// Waited is the sum of the waits that ended during the sample.
	Waited time.Duration
	// timed is the processor time of the programs and scans that ended during the sample.
	timed time.Duration

	// Connections and Waiting are the values at the end of the sample.
	Connections, Waiting int
	// HeldBytes is the memory that is reserved, standing or pending at the end of the
	// sample.
	HeldBytes int64
}

// TimedOf returns the processor time that CountTime has counted during the sample.
func TimedOf(u Usage) time.Duration { return u.timed }

// sample collects the usage during an interval. The gate's lock guards it.
type sample struct {
	startUsage map[*Owner]Usage
	clients    map[Client]Usage
}

// Sample observes the clients for the given time, including those that disconnect meanwhile.
func (g *Gate) Sample(ctx context.Context, interval time.Duration) (map[Client]Usage, error) {
	s := &sample{startUsage: make(map[*Owner]Usage), clients: make(map[Client]Usage)}
	g.mu.Lock()
	g.owners.samples[s] = struct{}{}
	for _, o := range g.owners.connected {
		s.startUsage[o] = o.counters.load()
	}
	g.mu.Unlock()

	select {
	case <-time.After(interval):
	case <-ctx.Done():
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.owners.samples, s)
	for _, o := range g.owners.connected {
		s.add(o)
	}
	return s.clients, ctx.Err()
}

func (c *counters) load() Usage {
	return Usage{
		Requests:      c.requests.Load(),
		Refusals:      c.refusals.Load(),
		ReceivedBytes: c.received.Load(),
		SentBytes:     c.sent.Load(),
		Waited:        time.Duration(c.waited.Load()),
		timed:         time.Duration(c.timed.Load()),
	}
}

// add adds what a connection has done since the sample began.
func (s *sample) add(o *Owner) {
	host, _, err := net.SplitHostPort(o.address)
	if err != nil {
		host = o.address
	}
	client := Client{Port: o.port, User: *o.user.Load(), Host: host, Name: o.name, login: *o.login.Load()}
	if _, ok := s.clients[client]; !ok && len(s.clients) >= clientsMax {
		client = Client{Port: o.port}
	}
	sum, current, before := s.clients[client], o.counters.load(), s.startUsage[o]
	sum.Requests += current.Requests - before.Requests
	sum.Refusals += current.Refusals - before.Refusals
	sum.ReceivedBytes += current.ReceivedBytes - before.ReceivedBytes
	sum.SentBytes += current.SentBytes - before.SentBytes
	sum.Waited += current.Waited - before.Waited
	sum.timed += current.timed - before.timed
	if !o.Gone() {
		sum.Connections++
		sum.Waiting += o.memoryFlow.waiters + o.claimFlow.waiters + o.processorFlow.waiters + int(o.counters.limitWaiters.Load())
		for i := range o.gate.uploads.lanes {
			if f := o.gate.uploads.lanes[i].window.flows[o]; f != nil {
				sum.Waiting += f.waiters
			}
		}
		sum.HeldBytes += int64(o.reserved+o.standingBytes) + o.pending.Load()
	}
	s.clients[client] = sum
	delete(s.startUsage, o)
}
