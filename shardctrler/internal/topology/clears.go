package topology

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/clears"
)

// RecordClears adds clears, which are deletions of a range of keys such as FLUSHDB, to the cluster's event log. Several
// nodes may report the same clear, and their reports merge into one event. So the command may be repeated. It needs feature
// level 7. Its result is nil.
type RecordClears struct{ Clears []clears.Clear }

func (RecordClears) tag() byte { return tagRecordClears }

// Changes reports whether the command would change the state.
func (c RecordClears) Changes(s *State) bool {
	return slices.ContainsFunc(c.Clears, func(reported clears.Clear) bool {
		old, merged := mergeClear(s.Events, reported)
		return old == nil || *old.clear != merged
	})
}

func (c RecordClears) applyTo(d *draft) {
	for _, reported := range c.Clears {
		old, merged := mergeClear(d.Events, reported)
		e := clearEvent(merged)
		if old == nil {
			d.appendEvent(e)
			continue
		}
		e.ID = old.ID
		put(d, &d.Events, e)
	}
}

func clearEvent(c clears.Clear) Event {
	return Event{Kind: "clear", Time: c.Before, Subject: c.Subject(), Reason: c.Summary(), User: c.User, host: c.Host, clear: &c}
}

// mergeClear returns the event that a report belongs to, or nil if there is none, and the new content of the event. Reports
// belong together if they have the same source (user, host and range) and ID. Without an ID, they must also be close in
// time. Before is a time just before the deletion, and Last is the time of its latest request.
func mergeClear(events []Event, c clears.Clear) (old *Event, merged clears.Clear) {
	c.Source = c.Source.Bounded()
	for i := len(events) - 1; i >= 0; i-- {
		known := events[i].clear
		if known == nil || known.ID != c.ID || known.Source != c.Source {
			continue
		}
		isNear := c.Before-max(known.Before, known.Last) <= clears.GapMax && known.Before-max(c.Before, c.Last) <= clears.GapMax
		if c.Kind == clears.Several {
			// A flood may last for days, and must not become one event with the time of its beginning.
			isNear = max(c.Before-known.Before, known.Before-c.Before) <= clears.GapMax
		}
		if c.ID == 0 && !isNear {
			continue
		}
		merged = *known
		merged.Before, merged.Last = min(known.Before, c.Before), max(known.Last, c.Last)
		return &events[i], merged
	}
	return nil, c
}
