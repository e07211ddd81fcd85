package virtual

import (
	"testing"

	"github.com/flotilla-kv/flotilla/client"
)

func TestRoundTripsOfGoCalls(t *testing.T) { checkRoundTrips(t, clientTrips) }

var clientTrips = []tripRow{
	{"Client.Put", 1, 2, func(l *tripLab) { l.ok(l.kv.Put(l.ctx, l.a, nil)) }},

	// A far client makes two connections in sequence, because only the shard map has the leader's address. They overlap if
	// Servers has up to three addresses, and one is the leader's. Each connection has these round trips:
	//   - 1 for TCP. The test's network accepts a connection half a round trip earlier than TCP does.
	//   - 0.5 for HTTP/2, because gRPC sends no call before it has the node's settings.
	//   - 1 for Identify. An address in the map may lead to something else, which must get no password and no write.
	//     Watches share the connection to the server, so they need its identity too.
	// The map then takes 1, and the Put 2.
	{"Client.Put, new client", 1, 5.5, func(l *tripLab) { l.ok(l.Client(0, 2*l.local).Put(l.ctx, l.a, nil)) }},
	{"Client.Put, new client, the leader is not in Servers", 4.5, 8, func(l *tripLab) { l.ok(l.Client(2).Put(l.ctx, l.a, nil)) }},

	{"Client.Get", 1, 2, func(l *tripLab) { l.ok(l.kv.Get(l.ctx, l.tags[0])) }},
	{"Client.Get, PreferZone", 1, 1, func(l *tripLab) { l.ok(l.zoned.Get(l.ctx, l.tags[0])) }},
	{"Client.Get, 16 callers", 1.2, 2.2, func(l *tripLab) { l.meanOf(16, func() { l.ok(l.kv.Get(l.ctx, l.tags[0])) }) }},

	{"Txn.Commit, two groups", 3, 5, func(l *tripLab) { l.ok(l.sale().Commit(l.ctx)) }},

	{"Client.Lock", 2, 5, func(l *tripLab) { l.endAndUnlock(l.kv.Lock(l.ctx, l.prefix)) }},
}

// sale returns the transaction of the README.
func (l *tripLab) sale() *client.Txn {
	return l.kv.Txn().Then(client.IncrOp(l.a, -3), client.IncrOp(l.b, 3))
}

func (l *tripLab) endAndUnlock(lock *client.Lock, err error) {
	l.end()
	if l.ok(err); err == nil {
		l.ok(lock.Unlock(l.ctx))
	}
}
