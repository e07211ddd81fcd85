package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// EventID numbers the event log.
type EventID uint64

// These are the limits of the stored events. Below feature level 7, EventsMax applies to all of them. From then on,
// orders and clears have their own. Changing one needs a new feature level.
const (
	EventsMax      = 2_048
	orderEventsMax = 1_024
	clearEventsMax = 512
	// moveEventsKept is how many of the cluster's own events may be routine steps of moves before they push out only
	// each other. It applies from feature level 9 on.
	moveEventsKept = EventsMax / 2
	// repetitionsKept is how many events of one kind or range do not count as a flood.
	repetitionsKept = 16
)

// Event is a line of the event log, which says what was decided and why.
type Event struct {
	ID EventID
	// Time is in Unix milliseconds.
	Time    int64
	Kind    string
	Subject string
	Reason  string
	// Operation and Decision identify the operation or move and the decision that the event belongs to. Either may
	// be 0.
	Operation OperationID
	Decision  DecisionID
	// User is the user who gave the order. It is empty if the event is not from an order, or the user is unknown.
	User string
	// host is the host of the user's client. It is empty if it is unknown, and below feature level 7.
	host string
	// clear is set for the kind "clear", and is immutable. It is the source of Time, User and host. Subject and Reason
	// name no keys.
	clear *clears.Clear
}

// Audit says what a person has done. It is zero for the cluster's own events.
type Audit struct {
	IsOrder bool
	// Clear is nil unless the event is a clear.
	Clear *clears.Clear
	// Host is the host of the person's client, if it is known.
	Host string
}

// Audit returns what a person has done to cause the event.
func (e *Event) Audit() Audit { return Audit{IsOrder: e.isOrder(), Clear: e.clear, Host: e.host} }

// isOrder reports whether an operator has caused the event. The listed kinds come from commands that may have no user.
func (e *Event) isOrder() bool {
	switch e.Kind {
	case "init", "raise-level", "recover-config", "rebuild-config":
		return true
	}
	return e.clear == nil && (e.User != "" || e.host != "")
}

// addEvent records an event that belongs to no operation.
func (d *draft) addEvent(kind, subject, reason string) {
	d.appendEvent(Event{Kind: kind, Subject: subject, Reason: reason, Decision: d.decision})
}

// addOperationEvent records an event of an operation.
func (d *draft) addOperationEvent(o Operation, kind, subject, text string) {
	d.appendEvent(Event{Kind: kind, Subject: subject, Reason: fmt.Sprintf("operation %d: %s", o.ID, text), Operation: o.ID, Decision: o.Decision})
}

func (d *draft) addMoveEvent(m Move, kind, text string) {
	d.appendEvent(Event{Kind: kind, Subject: SubjectShard(m.Shard), Operation: m.ID, Decision: m.Decision,
		Reason: fmt.Sprintf("move %d from group %d to group %d: %s", m.ID, m.From, m.To, text)})
}

// appendEvent numbers an event. Below feature level 7, it deletes the oldest if there are too many.
func (d *draft) appendEvent(e Event) {
	d.LastEvent++
	d.touchMeta()
	e.ID, e.Reason = d.LastEvent, Clip(e.Reason)
	if e.clear == nil {
		e.Time, e.User, e.host = d.Time, d.author, d.authorHost
	}
	put(d, &d.Events, e)
	if len(d.Events) > EventsMax && !d.Has(protocol.Level7) {
		removeOldest(d, &d.Events)
	}
}

// trimEvents deletes the events beyond the limits of feature level 7.
func trimEvents(d *draft) {
	var own, orders, cleared []*Event
	for i := range d.Events {
		switch e := &d.Events[i]; {
		case e.clear != nil:
			cleared = append(cleared, e)
		case e.isOrder():
			orders = append(orders, e)
		default:
			own = append(own, e)
		}
	}
	isSurplus := make(map[EventID]bool)
	for _, e := range slices.Concat(ownSurplus(own, d.Has(protocol.Level9)), surplusOf(orders, orderEventsMax), surplusOf(cleared, clearEventsMax)) {
		isSurplus[e.ID] = true
		d.touched[e.key()] = true
	}
	d.Events = slices.DeleteFunc(copyOnWrite(d, recordEvent, d.Events), func(e Event) bool { return isSurplus[e.ID] })
}

// ownSurplus chooses the cluster's own events to delete, the oldest first. If movesGoFirst is true, it begins with the
// routine events of moves beyond moveEventsKept. Otherwise one wave of moves would push out everything, even its own cause.
func ownSurplus(own []*Event, movesGoFirst bool) (surplus []*Event) {
	excess := max(0, len(own)-EventsMax)
	if excess == 0 || !movesGoFirst {
		return own[:excess]
	}
	routine := Without(own, func(e *Event) bool { return !storedtext.IsRoutineMove(e.Kind) })
	moves := min(excess, max(0, len(routine)-moveEventsKept))
	others := excess - moves
	for _, e := range own {
		switch {
		case moves > 0 && storedtext.IsRoutineMove(e.Kind):
			moves--
		case others > 0:
			others--
		default:
			continue
		}
		surplus = append(surplus, e)
	}
	return surplus
}

// surplusOf chooses the events to delete so that at most limit remain. Each is from the user with the most events, and
// is the oldest of that user's most frequent kind or range. So what is repeated all the time only pushes out itself. If
// nothing is that frequent, it is the user's oldest, because the first of a few repetitions has the time that matters.
func surplusOf(events []*Event, limit int) (surplus []*Event) {
	if len(events) <= limit {
		return nil
	}
	type sort struct {
		kind    string
		cleared clears.Range
	}
	type user struct {
		count int
		sorts [][]*Event
	}
	var users []user
	for _, own := range groupBy(events, func(e *Event) string { return e.User }) {
		users = append(users, user{len(own), groupBy(own, func(e *Event) sort {
			if e.clear != nil {
				return sort{cleared: e.clear.Range}
			}
			return sort{kind: e.Kind}
		})})
	}
	for range len(events) - limit {
		u := firstLargest(users, func(u user) int { return u.count })
		queue := firstLargest(u.sorts, func(queue []*Event) int { return len(queue) })
		if len(*queue) <= repetitionsKept {
			queue = withOldest(u.sorts)
		}
		surplus = append(surplus, (*queue)[0])
		*queue = (*queue)[1:]
		u.count--
	}
	return surplus
}

// withOldest returns the queue that begins with the oldest event. One of the queues must have an event.
func withOldest(queues [][]*Event) (oldest *[]*Event) {
	for i, queue := range queues {
		if len(queue) > 0 && (oldest == nil || queue[0].ID < (*oldest)[0].ID) {
			oldest = &queues[i]
		}
	}
	return oldest
}

// groupBy divides events by a key. It keeps their order, and sorts the groups by their first event.
func groupBy[K comparable](events []*Event, key func(*Event) K) (groups [][]*Event) {
	indexes := make(map[K]int)
	for _, e := range events {
		i, exists := indexes[key(e)]
		if !exists {
			i = len(groups)
			indexes[key(e)] = i
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], e)
	}
	return groups
}

// firstLargest returns the first element that has the largest size. The slice must not be empty.
func firstLargest[T any](all []T, size func(T) int) *T {
	largest := &all[0]
	for i := range all {
		if size(all[i]) > size(*largest) {
			largest = &all[i]
		}
	}
	return largest
}
