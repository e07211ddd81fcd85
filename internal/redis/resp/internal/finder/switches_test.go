package finder

import (
	"net/netip"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// listener is a Sentinel client that counts its +switch-master events.
type listener struct {
	addr     netip.Addr
	switches int
}

func (l *listener) ClientAddr() netip.Addr { return l.addr }

func (l *listener) Deliver(m *pubsub.Message) bool {
	if string(m.Channel) == "+switch-master" {
		l.switches++
	}
	return true
}

func TestClientsOfAKilledNodeGetTimeToReconnect(t *testing.T) {
	for _, areKilled := range []bool{false, true} {
		nodes, hub, began := &threeNodes{areKilled: areKilled}, pubsub.New(pubsub.Options{}), time.Now()
		f := New(nodes, nodes.Map, hub)
		f.Update(began)
		addr := netip.MustParseAddr("10.0.0.1")
		for f.Topology().master(addr).id != 2 {
			addr = addr.Next()
		}
		subscribe := func(channels ...string) *listener {
			l := &listener{addr: addr}
			for _, channel := range channels {
				hub.Subscribe(pubsub.Channels, channel, l)
			}
			return l
		}
		ioredis, rueidis := subscribe("+switch-master"), subscribe("+switch-master", "+sdown")
		nodes.silent[2].Store(true)
		f.Update(began)
		reconnected := subscribe("+switch-master")
		f.Update(began.Add(reconnectTime - time.Millisecond))
		if isHeld := ioredis.switches == 0; isHeld != areKilled || rueidis.switches != 1 {
			t.Errorf("killed %v: at first, ioredis has %d events, and rueidis %d", areKilled, ioredis.switches, rueidis.switches)
		}
		f.Update(began.Add(reconnectTime))
		f.Update(began.Add(2 * reconnectTime))
		if ioredis.switches != 1 || rueidis.switches != 1 || reconnected.switches != 0 {
			t.Errorf("killed %v: in the end, ioredis has %d events, rueidis %d, and a reconnected client %d",
				areKilled, ioredis.switches, rueidis.switches, reconnected.switches)
		}
	}
}
