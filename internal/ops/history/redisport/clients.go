package redisport

import (
	"context"
	"math/rand/v2"
	"slices"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/history"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// Clients is a set of clients of the Redis ports.
type Clients struct {
	// Callers has the clients, for history.Plan.
	Callers []history.Caller
	conns   []*conn
}

// NewClients returns count clients, or none if no port works. Half of them only read. Each half covers all ports that
// work, so a client takes turns at several ports if there are more ports than clients. The caller must call Close.
func NewClients(ports []Port, count int) *Clients {
	ports = slices.DeleteFunc(slices.Clone(ports), func(p Port) bool { return p.Err != nil })
	c := new(Clients)
	if len(ports) > 0 {
		c.add(ports, count-count/2, false /* onlyReads */)
		c.add(ports, count/2, true /* onlyReads */)
	}
	return c
}

// add adds clients that together cover all ports.
func (c *Clients) add(ports []Port, count int, onlyReads bool) {
	for first := range count {
		r := new(rotation)
		for i := first % len(ports); i < len(ports); i += count {
			r.conns = append(r.conns, &conn{port: ports[i], route: ports[i].Route()})
		}
		c.conns = append(c.conns, r.conns...)
		c.Callers = append(c.Callers, history.Caller{Conn: r, OnlyReads: onlyReads})
	}
}

// Close closes all connections. The recording must have ended.
func (c *Clients) Close() {
	for _, conn := range c.conns {
		conn.close()
	}
}

// rotation sends each request over the next of its connections. It implements history.Conn.
type rotation struct {
	conns []*conn
	next  int
}

// Do implements history.Conn.
func (r *rotation) Do(ctx context.Context, ops []history.Op) []error {
	c := r.conns[r.next]
	r.next = (r.next + 1) % len(r.conns)
	return c.do(ctx, ops)
}

// conn is a connection to one port, which is opened when it is needed.
type conn struct {
	port  Port
	route history.Route
	// open is nil while there is no connection.
	open *remote.Conn
}

func (c *conn) close() {
	if c.open != nil {
		c.open.Close()
		c.open = nil
	}
}

// paddingReads is the number of further reads with which some pipelines begin. Their replies are ignored. A node may
// serve many waiting reads in another way than a few.
const paddingReads = 32

// do sends the commands of the operations in one write, and fills in the responses.
func (c *conn) do(ctx context.Context, ops []history.Op) []error {
	if c.open == nil {
		var err error
		if c.open, err = c.port.dial(ctx); err != nil {
			return slices.Repeat([]error{err}, len(ops))
		}
	}
	var request [][][]byte
	if len(ops) > 1 && rand.IntN(4) == 0 {
		padding := history.Op{Key: ops[0].Key, InHash: ops[0].InHash, Kind: history.Get}
		request = slices.Repeat([][][]byte{commandFor(padding).encode()}, paddingReads)
	}
	firstOp := len(request)
	commands := make([]command, len(ops))
	for i, op := range ops {
		commands[i] = commandFor(op)
		request = append(request, commands[i].encode())
	}
	replies, err := c.open.Pipeline(ctx, request...)
	// The end of ctx closes the connection, even if all replies have arrived.
	if err != nil || ctx.Err() != nil {
		c.close()
	}
	errs := make([]error, len(ops))
	for i := range ops {
		op := &ops[i]
		op.Route = c.route
		op.Command = commands[i].args[0]
		op.Version = history.NoVersion
		switch {
		case err != nil:
			errs[i] = failure(*op, err)
		case replies[firstOp+i].IsError():
			errs[i] = failure(*op, &remote.Error{Addr: c.port.server.Addr, Command: op.Command, Text: replies[firstOp+i].Text})
		default:
			commands[i].fillIn(op, replies[firstOp+i])
		}
	}
	return errs
}

// failure returns the error of an operation that was sent and has failed.
func failure(op history.Op, err error) error {
	if refusal, ok := err.(*remote.Error); op.Kind.IsRead() || (ok && promisesNoEffect(refusal)) {
		return err
	}
	return &client.UnknownOutcomeError{Cause: err}
}

// promisesNoEffect reports whether an error reply says that its command has had no effect.
func promisesNoEffect(refusal *remote.Error) bool {
	switch refusal.Code() {
	case "NOTAPPLIED", "NOPERM", "NOAUTH", "OOM", "READONLY":
		return true
	}
	return false
}
