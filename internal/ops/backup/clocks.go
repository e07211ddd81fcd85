package backup

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"
)

// The moments of groups (their hybrid logical clocks) never go back, and a backup is a moment. Clocks do go back, when they were ahead and are put right. Until they
// have caught up, the groups stay at the latest moment that they have seen, and each cut is one millisecond later than the one before.
// So one time can stand for several moments. The records tell which: they say what the clocks showed at each cut.

// clockSlack is how much clocks may be changed, or differ, before it counts.
const clockSlack = 10 * time.Second

// hostSlack is the same for records of release 0.2.0, which only have the time of the computer where the command ran.
const hostSlack = time.Minute

// reading is what the clocks of the nodes showed at some time.
type reading struct {
	shown int64 // unix ms; 0: not known
	at    time.Time
}

// leapSince returns how far the clocks were put ahead since an earlier reading, besides the time that has passed.
func (r reading) leapSince(before reading) int64 {
	if r.shown == 0 || before.shown == 0 {
		return 0
	}
	leap := r.shown - before.shown - r.at.Sub(before.at).Milliseconds()
	if max(leap, -leap) < clockSlack.Milliseconds() {
		return 0
	}
	return leap
}

// Step is what a record tells of the clocks. See Record.
type Step struct {
	Cut   int64 `json:"cut"`
	Clock int64 `json:"clock"` // the cut, unless the clocks are behind it
	Leap  int64 `json:"leap,omitempty"`
}

// step returns what the record tells. before is the one before it; nil: none. Without Clock, only the cuts and the computer where the command ran tell
// that the clocks were behind: the cuts stood still while time went on. If they did not, that computer was slow.
func (r *Record) step(before *Record) Step {
	s := Step{Cut: r.Cut, Clock: r.Clock, Leap: r.Leap}
	if s.Clock == 0 && r.host() > hostSlack.Milliseconds() && r.standsStill(before) {
		s.Clock = r.Ended.UnixMilli()
	}
	if s.Clock == 0 || s.Cut-s.Clock < clockSlack.Milliseconds() {
		s.Clock = s.Cut
	}
	return s
}

// standsStill reports whether the cut has hardly advanced since the record before, compared with the time that has passed.
func (r *Record) standsStill(before *Record) bool {
	if before == nil {
		return false
	}
	return 100*(r.Cut-before.Cut) < r.Ended.Sub(before.Ended).Milliseconds()
}

// host returns how far the cut was ahead of the clock of the computer where the command ran.
func (r *Record) host() int64 {
	if r.Ended.IsZero() {
		return 0
	}
	return r.Cut - r.Ended.UnixMilli()
}

func (s Step) isBehind() bool { return s.Clock < s.Cut }

// matters reports whether the step must be kept when records are joined.
func (s Step) matters() bool { return s.isBehind() || s.Leap != 0 }

// era is the time between two corrections of clocks that were ahead.
type era struct {
	steps []Step
	host  int64 // the clocks were always at least so far ahead of the computer where the command ran
	until int64 // the moment when the clocks were put back, or never
	ahead int64 // how far they were ahead then
	known bool  // whether it is known since when
	since int64 // the real time then
}

// eras returns the eras of a cluster, in ascending order.
func eras(records []*Record) (all []era) {
	type dated struct {
		Step
		host int64
	}
	var steps []dated
	var before *Record
	for _, r := range records {
		for _, s := range r.Steps {
			steps = append(steps, dated{s, never})
		}
		steps = append(steps, dated{r.step(before), r.host()})
		before = r
	}
	slices.SortStableFunc(steps, func(a, b dated) int { return cmp.Compare(a.Cut, b.Cut) })
	for i, s := range steps {
		if i == 0 || s.isBehind() && (!steps[i-1].isBehind() || s.Clock < steps[i-1].Clock) {
			if i > 0 {
				all[len(all)-1].endBefore(s.Step)
			}
			all = append(all, era{until: never, host: never})
		}
		e := &all[len(all)-1]
		e.steps, e.host = append(e.steps, s.Step), min(e.host, s.host)
	}
	return all
}

// endBefore ends an era. next is the first step after the clocks were put right.
func (e *era) endBefore(next Step) {
	e.until, e.ahead = next.Cut, next.Cut-next.Clock
	if next.Leap < 0 {
		e.ahead = -next.Leap
	}
	isAll := func(leap int64) bool {
		return max(leap-e.ahead, e.ahead-leap) <= max(clockSlack.Milliseconds(), e.ahead/10)
	}
	for _, s := range slices.Backward(e.steps) {
		if isAll(s.Leap) {
			e.known, e.since = true, s.Clock-s.Leap
			return
		}
	}
	if isAll(e.host) {
		e.known, e.since = true, e.steps[0].Clock-e.ahead
	}
}

// wasAhead reports whether the clocks were ahead when they showed a time, as far as known.
func (e *era) wasAhead(shown int64) bool { return e.known && shown > e.since }

// last returns the last moment at which the clocks did not show more than a time. It is false if the time is not in this era.
func (e *era) last(shown int64) (moment int64, there bool) {
	if shown >= e.until {
		return 0, false
	}
	for i, s := range slices.Backward(e.steps) {
		switch next := i + 1; {
		case s.Clock > shown:
			continue
		case next < len(e.steps):
			return min(max(s.Cut, shown), e.steps[next].Cut), true
		default:
			return max(s.Cut, shown), !s.isBehind() || s.Clock == shown
		}
	}
	return shown, !e.steps[0].isBehind() // the log may reach back
}

// shows returns what the clocks showed at a moment of the era.
func (e *era) shows(moment int64) int64 {
	if i := slices.IndexFunc(e.steps, func(s Step) bool { return s.Cut == moment }); i >= 0 {
		return e.steps[i].Clock
	}
	return moment
}

// Period is a time of which any moment can be restored, as the clocks of the nodes showed it.
type Period struct {
	From, To int64
	Ahead    int64 // how far the clocks were ahead at the end, if they were put right then (ms)
}

// Periods returns the periods of a cluster in the order of its history. Its records are in the order of their cuts.
func Periods(records []*Record) (periods []Period) {
	all := eras(records)
	for _, s := range Spans(records) {
		for i := range all {
			e := &all[i]
			from, to := s.From, min(s.To, e.until-1)
			if i > 0 {
				from = max(from, e.steps[0].Cut)
			}
			if from > to {
				continue
			}
			p := Period{From: e.shows(from), To: e.shows(to)}
			if to < s.To {
				p.Ahead = e.ahead
			}
			periods = append(periods, p)
		}
	}
	return periods
}

// A Choice is a moment that a time can stand for.
type Choice struct {
	Moment int64
	Shown  int64 // by the clocks of the nodes then
	Ahead  int64 // how far these were ahead (ms), as far as known
	Until  int64 // what they showed when they were put right; never if they were not
}

// String says which moment it is.
func (c Choice) String() string {
	switch {
	case c.Ahead > 0:
		return fmt.Sprintf("%s, when the clocks of the nodes were %v ahead and showed %s", TimeText(c.Shown-c.Ahead), milliseconds(c.Ahead), TimeText(c.Shown))
	case c.Until != never:
		return fmt.Sprintf("%s, before the clocks of the nodes were put back at %s", TimeText(c.Shown), TimeText(c.Until))
	}
	return TimeText(c.Shown) + " by clocks that were right"
}

func milliseconds(n int64) time.Duration {
	return (time.Duration(n) * time.Millisecond).Round(time.Second)
}

// Choices returns the moments that a time can stand for, in the order of the cluster's history. Usually there is one. When clocks were ahead, a time
// can be what they showed, or the real one.
func Choices(records []*Record, at int64) (choices []Choice) {
	all := eras(records)
	first := starts(records)
	covered := func(moment int64) bool {
		for i, from := range first {
			if from <= moment && moment <= records[i].Cut {
				return true
			}
		}
		return false
	}
	add := func(e *era, shown int64) {
		moment, there := e.last(shown)
		there = there && covered(moment) && (e.shows(moment) == shown || moment == shown || covered(moment+1)) // otherwise there is a gap behind it
		if !there || slices.ContainsFunc(choices, func(c Choice) bool { return c.Moment == moment }) {
			return
		}
		c := Choice{Moment: moment, Shown: e.shows(moment), Until: e.until}
		if e.wasAhead(shown) {
			c.Ahead = e.ahead
		}
		choices = append(choices, c)
	}
	for i := range all {
		e := &all[i]
		if never := e.known && at > e.since && at <= e.since+e.ahead; !never { // the clocks have leapt over it
			add(e, at)
		}
		if e.wasAhead(at) {
			add(e, at+e.ahead)
		}
	}
	slices.SortFunc(choices, func(a, b Choice) int { return cmp.Compare(a.Moment, b.Moment) })
	return choices
}

// ErrAmbiguous: a time stands for several moments.
var ErrAmbiguous = errors.New("this time can stand for several moments, because the clocks of the nodes were wrong")

// Back returns the plan to go back to a time, and the moment for which it stands. If there are several, occurrence chooses one, from 1 on; 0 only accepts
// that there is no choice. records are those of one cluster.
func Back(records []*Record, at int64, occurrence int) (*Plan, Choice, error) {
	choices := Choices(records, at)
	if len(choices) == 0 {
		return nil, Choice{}, noTime(records, at)
	}
	if occurrence > len(choices) {
		return nil, Choice{}, fmt.Errorf("%s stands for %d moments, not for %d", TimeText(at), len(choices), occurrence)
	}
	if occurrence == 0 && len(choices) > 1 {
		text := ""
		for i, c := range choices {
			text += fmt.Sprintf("\n  --occurrence %d: %v", i+1, c)
		}
		return nil, Choice{}, fmt.Errorf("%w. Choose one:%s", ErrAmbiguous, text)
	}
	c := choices[max(occurrence, 1)-1]
	p, err := At(records, c.Moment)
	return p, c, err
}

// IsPlain reports whether the moment is just what the time says.
func (c Choice) IsPlain(at int64) bool { return c.Moment == at && c.Ahead == 0 && c.Until == never }
