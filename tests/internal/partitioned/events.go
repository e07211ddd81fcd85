package partitioned

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/partitioned/journal"
)

// Events is a selection from the journals. The events of one process are in order.
type Events []journal.Event

func (events Events) where(condition func(journal.Event) bool) (selected Events) {
	for _, e := range events {
		if condition(e) {
			selected = append(selected, e)
		}
	}
	return selected
}

// Of selects the events of the processes with a name.
func (events Events) Of(process string) Events {
	return events.where(func(e journal.Event) bool { return e.Process == process })
}

// OfKind selects the events of some kinds.
func (events Events) OfKind(kinds ...journal.Kind) Events {
	return events.where(func(e journal.Event) bool { return slices.Contains(kinds, e.Kind) })
}

// Calls selects the calls.
func (events Events) Calls() Events { return events.OfKind(journal.Read, journal.Increment) }

// Failed selects the events with an error.
func (events Events) Failed() Events {
	return events.where(func(e journal.Event) bool { return e.Err != "" })
}

// Partitions returns the partitions that occur.
func (events Events) Partitions() map[journal.Partition]bool {
	partitions := make(map[journal.Partition]bool)
	for _, e := range events {
		partitions[e.Partition] = true
	}
	return partitions
}

// String sums up calls.
func (events Events) String() string {
	var longest time.Duration
	for _, e := range events {
		longest = max(longest, e.Took)
	}
	failed, codes := events.Failed(), make(map[string]int)
	for _, e := range failed {
		codes[e.Code]++
	}
	text := fmt.Sprintf("%d of %d calls have failed, and the longest took %v", len(failed), len(events), longest.Round(time.Millisecond))
	if len(failed) > 0 {
		text += fmt.Sprintf("; the failures are in %d partitions, with the codes %v, such as %q", len(failed.Partitions()), codes, failed[0].Err)
	}
	return text
}

// holder is a worker's hold on a partition, from the call of open on.
type holder struct {
	worker string
	token  uint64
	// began is when open was called. heldAt is the last time at which the context is known not to have ended.
	began, heldAt time.Time
	// opened is when open has succeeded, or zero. loaded has the counters at that time.
	opened time.Time
	loaded map[string]int
	// acknowledged has the highest value of each counter with which the holder has answered an increment.
	acknowledged map[string]int
	isClosed     bool
}

// holders returns the holders of each partition.
func (events Events) holders() map[journal.Partition][]*holder {
	holders := make(map[journal.Partition][]*holder)
	for _, e := range events.OfKind(journal.Loading) {
		holders[e.Partition] = append(holders[e.Partition], &holder{worker: e.Process, token: e.Token, began: e.At, acknowledged: make(map[string]int)})
	}
	for _, e := range events {
		i := slices.IndexFunc(holders[e.Partition], func(h *holder) bool { return h.token == e.Token })
		if i < 0 {
			continue
		}
		h := holders[e.Partition][i]
		if e.HeldAt.After(h.heldAt) {
			h.heldAt = e.HeldAt
		}
		switch e.Kind {
		case journal.Opened:
			h.opened, h.loaded = e.At, e.Loaded
		case journal.Closed:
			h.isClosed = true
		case journal.Increment:
			h.acknowledged[e.Key] = max(h.acknowledged[e.Key], e.Value)
		}
	}
	return holders
}

// MostHeld returns the most partitions that were being loaded or were open at one time. The events must be those of one
// running worker.
func (events Events) MostHeld() int {
	return events.mostAtOnce(func(h *holder, at time.Time) bool { return !h.isClosed || !h.heldAt.Before(at) })
}

// MostLoading returns the most partitions whose successful loads were in progress at one time.
func (events Events) MostLoading() int {
	return events.mostAtOnce(func(h *holder, at time.Time) bool { return h.opened.After(at) })
}

// mostAtOnce returns the most holders that have begun and still count at one time.
func (events Events) mostAtOnce(stillCounts func(*holder, time.Time) bool) (most int) {
	var all []*holder
	for _, holders := range events.holders() {
		all = append(all, holders...)
	}
	for _, latest := range all {
		count := 0
		for _, h := range all {
			if !h.began.After(latest.began) && stillCounts(h, latest.began) {
				count++
			}
		}
		most = max(most, count)
	}
	return most
}

// check returns the number of lost increments, and all violations of the rules in the package's documentation.
func (events Events) check() (lost int, problems []error) {
	lost, problems = events.checkAnswers()
	for p, holders := range events.holders() {
		for _, earlier := range holders {
			for _, later := range holders {
				if earlier == later || earlier.token > later.token {
					continue
				}
				if err := checkSuccession(earlier, later); err != nil {
					problems = append(problems, fmt.Errorf("partition %v, from %s with token %d to %s with token %d: %w",
						p, earlier.worker, earlier.token, later.worker, later.token, err))
				}
			}
		}
	}
	return lost, problems
}

func checkSuccession(earlier, later *holder) error {
	if earlier.token == later.token {
		return fmt.Errorf("both have the token %d", later.token)
	}
	if overlap := earlier.heldAt.Sub(later.began); overlap > 0 {
		return fmt.Errorf("the holders overlap by %v from %s on", overlap, later.began.Format(time.StampMicro))
	}
	for key, value := range earlier.acknowledged {
		if !later.opened.IsZero() && later.loaded[key] < value {
			return fmt.Errorf("%s was acknowledged as %d, but loaded as %d", key, value, later.loaded[key])
		}
	}
	return nil
}

// checkAnswers relies on each counter having one caller, with one call at a time.
func (events Events) checkAnswers() (lost int, problems []error) {
	// value is the latest answer, and unknown is the number of failed increments that may still take effect.
	type counter struct{ value, unknown int }
	counters := make(map[[2]string]counter)
	for _, e := range events.Calls() {
		id := [2]string{e.Partition.Set, e.Key}
		c := counters[id]
		switch {
		case e.Kind == journal.Increment && e.Err != "":
			c.unknown++
		case e.Kind == journal.Increment:
			c.value++
		}
		if e.Err == "" {
			if e.Value < c.value || e.Value > c.value+c.unknown {
				problems = append(problems, fmt.Errorf("partition %v with token %d at %s: %s is %d, want %d and up to %d more",
					e.Partition, e.Token, e.At.Format(time.StampMicro), e.Key, e.Value, c.value, c.unknown))
			}
			lost += max(0, c.value-e.Value)
			c = counter{value: e.Value, unknown: max(0, c.unknown-max(0, e.Value-c.value))}
		}
		counters[id] = c
	}
	return lost, problems
}
