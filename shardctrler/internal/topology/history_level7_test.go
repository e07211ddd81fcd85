package topology

import (
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/clears"
)

// drawLevel7 adds the commands of release 0.7.0. It must not change.
func drawLevel7(h *history, c Command) Command {
	if signed, isSigned := c.(UserOrder); isSigned && h.intN(2) == 0 {
		signed.Host = fmt.Sprint("10.0.0.", h.intN(3))
		return signed
	}
	if len(h.state.Configs) == 0 {
		return c
	}
	if h.seed == 1 && h.intN(4) == 0 {
		return h.floodOfEvents()
	}
	switch h.intN(60) {
	case 0:
		return h.asOrder(MaintainNode{Node: h.node(), For: pick(h, []time.Duration{0, time.Minute, time.Minute, time.Hour, 1000 * time.Hour})})
	case 1:
		return h.asOrder(MaintainNode{Node: h.node(), For: time.Duration(h.intN(8) / 7), End: true})
	case 2, 3:
		return SetSpeed{Node: h.node(), Speed: Speed(h.intN(4)), Own: time.Duration(h.intN(90_000_000)), Best: time.Duration(h.intN(900_000))}
	case 4, 5, 6:
		return RecordClears{Clears: []clears.Clear{h.clear(), h.clear()}}
	}
	return c
}

// floodOfEvents draws the orders and clears that make a history exceed the limits of their events.
func (h *history) floodOfEvents() Command {
	if h.intN(3) > 0 {
		return UserOrder{User: fmt.Sprint("user", h.intN(1+h.intN(5))), Order: SetEnforced{On: !h.state.Access.Enforced}}
	}
	first, second := h.clear(), h.clear()
	first.ID, second.ID = int64(h.drawCount), int64(h.drawCount)+1
	return RecordClears{Clears: []clears.Clear{first, second}}
}

func (h *history) clear() clears.Clear {
	c := clears.Clear{ID: int64(h.intN(3)), Before: h.state.Time - int64(h.intN(60_000))}
	c.Last = c.Before + int64(h.intN(2))*5_000
	c.User, c.Host = pick(h, []string{"", "user1", "user2"}), pick(h, []string{"", "10.0.0.1"})
	c.Range = pick(h, []clears.Range{
		{Kind: clears.All},
		{Kind: clears.Database, Database: uint64(h.intN(3))},
		{Kind: clears.Keys, Prefix: strings.Repeat("k\x00", h.intN(2)*200+1)},
		{Kind: clears.Keys, Start: "a"[:h.intN(2)], End: "z"[:h.intN(2)]},
		{Kind: clears.EtcdKeys, Etcd: "e", Prefix: "/"[:h.intN(2)]},
		{Kind: clears.Etcd, Etcd: "e"},
		{Kind: clears.Several},
	})
	return c
}
