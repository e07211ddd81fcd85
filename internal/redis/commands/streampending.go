package commands

import (
	"math"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// streamAndGroup returns the stream and the group that arguments 1 and 2 name. If the group does not exist, it is nil
// and the call fails.
func (c *Call) streamAndGroup() (*keyspace.Stream, *keyspace.Group) {
	s := c.stream(1)
	g := s.Group(c.arg(2))
	if g == nil {
		c.fail("NOGROUP No such key '" + string(c.arg(1)) + "' or consumer group '" + string(c.arg(2)) + "'")
	}
	return s, g
}

// pendingRange holds the arguments of the extended form of XPENDING.
type pendingRange struct {
	// minIdle is the minimum time since the last delivery, in ms.
	minIdle  int64
	from, to keyspace.EntryID
	count    int64
	// consumer is nil to list the entries of all consumers.
	consumer []byte
}

func runXPending(c *Call) {
	if n := len(c.args); n != 3 && (n < 6 || n > 9) {
		c.fail(errSyntax)
		return
	}
	var r pendingRange
	if len(c.args) > 3 {
		c.parsePending(&r)
	}
	_, g := c.streamAndGroup()
	switch {
	case c.failed():
	case len(c.args) == 3:
		c.answer(pendingSummary(g))
	default:
		c.answer(c.pendingEntries(g, &r))
	}
}

func (c *Call) parsePending(r *pendingRange) {
	i := 3
	if c.argIs(3, "idle") {
		r.minIdle = c.intArg(4)
		i = 5
		if len(c.args) < 8 {
			c.fail(errSyntax)
			return
		}
	}
	r.count = c.intArg(i + 2)
	r.from = c.rangeStartID(i)
	r.to = c.rangeEndID(i + 1)
	if len(c.args) > i+3 {
		r.consumer = c.arg(i + 3)
	}
}

func pendingSummary(g *keyspace.Group) reply.Reply {
	if g.Pending() == 0 {
		return reply.Array(reply.Int(0), reply.Null(), reply.Null(), reply.NullArray())
	}
	var consumers []reply.Reply
	for _, consumer := range g.Consumers {
		if consumer.Pending > 0 {
			consumers = append(consumers, reply.Array(reply.Bulk(consumer.Name), reply.Text(strconv.Itoa(consumer.Pending))))
		}
	}
	first, last := g.Bounds()
	return reply.Array(reply.Int(int64(g.Pending())), reply.Text(first.String()), reply.Text(last.String()), reply.Array(consumers...))
}

func (c *Call) pendingEntries(g *keyspace.Group, r *pendingRange) reply.Reply {
	entries := c.newReplyList()
	var consumer *keyspace.Consumer
	if r.consumer != nil {
		consumer = g.Consumer(r.consumer)
		if consumer == nil {
			return reply.Array()
		}
	}
	g.Each(consumer, r.from, func(p keyspace.Pending) bool {
		if p.ID.Compare(r.to) > 0 || int64(entries.Len()) >= r.count {
			return false
		}
		idle := c.Space.Now() - p.Delivered
		if r.minIdle == 0 || idle >= r.minIdle {
			entries.add(reply.Array(reply.Text(p.ID.String()), reply.Bulk(p.Consumer.Name),
				reply.Int(max(idle, 0)), reply.Int(int64(p.Deliveries))))
		}
		return true
	})
	return entries.array()
}

// claimOptions are the options of XCLAIM.
type claimOptions struct {
	minIdle int64
	ids     []keyspace.EntryID
	// deliveredAt is the delivery time to record, in unix ms.
	deliveredAt int64
	// retryCount is the delivery count to record, or -1 if RETRYCOUNT was not given.
	retryCount int64
	force      bool
	justID     bool
	lastID     keyspace.EntryID
}

func runXClaim(c *Call) {
	s, g := c.streamAndGroup()
	o := c.claimOptions()
	if c.failed() {
		return
	}
	if o.lastID.Compare(g.LastID) > 0 {
		g.Move(o.lastID, g.Read)
	}
	var existingIDs, deletedIDs []keyspace.EntryID
	for _, id := range o.ids {
		if s.Has(id) {
			existingIDs = append(existingIDs, id)
		} else {
			deletedIDs = append(deletedIDs, id)
		}
	}
	g.Remove(deletedIDs)
	claimed := c.newReplyList()
	for _, id := range existingIDs {
		p, isPending := g.Find(id)
		switch {
		case isPending && o.minIdle > 0 && c.Space.Now()-p.Delivered < o.minIdle, !isPending && !o.force:
			continue
		case !isPending:
			p.Deliveries = 1
		}
		g.Claim(id, g.AddConsumer(c.arg(3)), o.deliveredAt, o.deliveries(&p))
		claimed.add(claimedEntry(s, id, o.justID))
	}
	c.answer(claimed.array())
}

// deliveries returns the delivery count that p has after it is claimed.
func (o *claimOptions) deliveries(p *keyspace.Pending) uint64 {
	switch {
	case o.retryCount >= 0:
		return uint64(o.retryCount)
	case o.justID:
		return p.Deliveries
	}
	return p.Deliveries + 1
}

func claimedEntry(s *keyspace.Stream, id keyspace.EntryID, justID bool) reply.Reply {
	if justID {
		return reply.Text(id.String())
	}
	e, _ := s.Get(id)
	return replyEntry(e)
}

func (c *Call) claimOptions() (o claimOptions) {
	o.minIdle = c.parseInt(c.arg(4), "ERR Invalid min-idle-time argument for XCLAIM")
	i := 5
	for ; i < len(c.args); i++ {
		id, ok := parseID(c.arg(i), 0 /* defaultSeq */)
		if !ok {
			break
		}
		o.ids = append(o.ids, id)
	}
	now := c.Space.Now()
	o.deliveredAt = now
	o.retryCount = -1
	for ; i < len(c.args); i++ {
		hasValue := i+1 < len(c.args)
		switch {
		case c.argIs(i, "force"):
			o.force = true
		case c.argIs(i, "justid"):
			o.justID = true
		case hasValue && c.argIs(i, "idle"):
			o.deliveredAt = now - c.claimNumber(&i, "IDLE")
		case hasValue && c.argIs(i, "time"):
			o.deliveredAt = c.claimNumber(&i, "TIME")
		case hasValue && c.argIs(i, "retrycount"):
			o.retryCount = c.claimNumber(&i, "RETRYCOUNT")
		case hasValue && c.argIs(i, "lastid"):
			i++
			o.lastID = c.entryID(i)
		default:
			c.fail("ERR Unrecognized XCLAIM option '" + string(c.arg(i)) + "'")
		}
	}
	isInFuture := o.deliveredAt > now && !c.Replays
	if o.deliveredAt < 0 || isInFuture {
		o.deliveredAt = now
	}
	return o
}

// claimNumber advances *i from an option to its argument, and parses that as an integer.
func (c *Call) claimNumber(i *int, option string) int64 {
	*i++
	return c.parseInt(c.arg(*i), "ERR Invalid "+option+" option argument for XCLAIM")
}

// autoClaimOptions are the options of XAUTOCLAIM.
type autoClaimOptions struct {
	minIdle int64
	from    keyspace.EntryID
	count   int64
	justID  bool
}

const errClaimCount = "ERR COUNT must be > 0"

// The default and the maximum COUNT of XAUTOCLAIM. It examines up to autoClaimAttemptsPerEntry times COUNT entries.
const (
	autoClaimCountDefault     = 100
	autoClaimCountMax         = math.MaxInt64 / 16
	autoClaimAttemptsPerEntry = 10
)

func (c *Call) autoClaimOptions() (o autoClaimOptions) {
	o.minIdle = c.parseInt(c.arg(4), "ERR Invalid min-idle-time argument for XAUTOCLAIM")
	o.from = c.rangeStartID(5)
	o.count = autoClaimCountDefault
	for i := 6; i < len(c.args); i++ {
		switch {
		case c.argIs(i, "count") && i+1 < len(c.args):
			i++
			o.count = c.parseInt(c.arg(i), errClaimCount)
			if o.count < 1 || o.count > autoClaimCountMax {
				c.fail(errClaimCount)
			}
		case c.argIs(i, "justid"):
			o.justID = true
		default:
			c.fail(errSyntax)
		}
	}
	return o
}

func runXAutoClaim(c *Call) {
	o := c.autoClaimOptions()
	s, g := c.streamAndGroup()
	if c.failed() {
		return
	}
	claimable, deleted, next := o.find(s, g, c.Space.Now())
	claimed := c.newReplyList()
	for _, p := range claimable {
		if !o.justID {
			p.Deliveries++
		}
		g.Claim(p.ID, g.AddConsumer(c.arg(3)), c.Space.Now(), p.Deliveries)
		claimed.add(claimedEntry(s, p.ID, o.justID))
	}
	g.Remove(deleted)
	c.answer(reply.Array(reply.Text(next.String()), claimed.array(), c.replyIDs(deleted)))
}

// find returns the pending entries to claim, the pending IDs that were deleted from the stream, and the next cursor.
func (o *autoClaimOptions) find(s *keyspace.Stream, g *keyspace.Group, now int64) (claimable []keyspace.Pending, deleted []keyspace.EntryID, next keyspace.EntryID) {
	attempts := o.count * autoClaimAttemptsPerEntry
	g.Each(nil, o.from, func(p keyspace.Pending) bool {
		if attempts == 0 || int64(len(claimable)+len(deleted)) == o.count {
			next = p.ID
			return false
		}
		attempts--
		switch {
		case !s.Has(p.ID):
			deleted = append(deleted, p.ID)
		case o.minIdle <= 0 || now-p.Delivered >= o.minIdle:
			claimable = append(claimable, p)
		}
		return true
	})
	return claimable, deleted, next
}

func (c *Call) replyIDs(ids []keyspace.EntryID) reply.Reply {
	list := c.newReplyList()
	for _, id := range ids {
		list.add(reply.Text(id.String()))
	}
	return list.array()
}
