package backup

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
)

// This file maps wall-clock times to moments. A moment is a value of the groups' hybrid logical clocks, and never goes
// back. Wall clocks do go back, if they were ahead and are corrected. Until they catch up, the groups stay at their
// latest moment, and each cut is one millisecond after the previous one. So one time can correspond to several moments.
// To tell them apart, each record stores the wall-clock time at its cut.

// clockSlack is the threshold below which clock jumps and differences are ignored.
const clockSlack = 10 * time.Second

// hostSlack replaces clockSlack for records of release 0.2.0. They only have the time of the host that ran the command.
const hostSlack = time.Minute

// clockReading is a sample of the nodes' clocks, taken at the local time takenAt.
type clockReading struct {
	// nodesTime is the nodes' time in Unix milliseconds, or 0 if it is unknown.
	nodesTime int64
	takenAt   time.Time
}

// leapSince returns how far the clocks have jumped since an earlier reading, in milliseconds. A backward jump is
// negative.
func (r clockReading) leapSince(previous clockReading) int64 {
	if r.nodesTime == 0 || previous.nodesTime == 0 {
		return 0
	}
	leap := r.nodesTime - previous.nodesTime - r.takenAt.Sub(previous.takenAt).Milliseconds()
	if max(leap, -leap) < clockSlack.Milliseconds() {
		return 0
	}
	return leap
}

// ClockSample is the clock information of one record. Its fields correspond to those of Record.
type ClockSample struct {
	Cut int64 `json:"cut"`
	// Clock equals Cut, unless the clocks were behind the cut.
	Clock int64 `json:"clock"`
	Leap  int64 `json:"leap,omitempty"`
}

// clockSample returns the record's clock information. previous is the record before it, or nil.
//
// If the record has no Clock, clockSample infers it. The clocks were behind the cut if the cut is ahead of the backup
// host's time and has barely advanced since the previous record. If the cut has advanced normally, the host's clock was
// slow instead.
func (r *Record) clockSample(previous *Record) ClockSample {
	s := ClockSample{Cut: r.Cut, Clock: r.Clock, Leap: r.Leap}
	if s.Clock == 0 && r.aheadOfHost() > hostSlack.Milliseconds() && r.cutHasStalled(previous) {
		s.Clock = r.Ended.UnixMilli()
	}
	if s.Clock == 0 || s.Cut-s.Clock < clockSlack.Milliseconds() {
		s.Clock = s.Cut
	}
	return s
}

// cutHasStalled reports whether the cut has hardly advanced since the previous record, compared with the time that has
// passed.
func (r *Record) cutHasStalled(previous *Record) bool {
	if previous == nil {
		return false
	}
	return 100*(r.Cut-previous.Cut) < r.Ended.Sub(previous.Ended).Milliseconds()
}

// aheadOfHost returns how far the cut was ahead of the clock of the host that ran the command, in milliseconds.
func (r *Record) aheadOfHost() int64 {
	if r.Ended.IsZero() {
		return 0
	}
	return r.Cut - r.Ended.UnixMilli()
}

func (s ClockSample) isBehind() bool { return s.Clock < s.Cut }

// mustBeKept reports whether the sample shows a wrong clock or a jump. Join keeps such samples when it merges records.
func (s ClockSample) mustBeKept() bool { return s.isBehind() || s.Leap != 0 }

// era is the period between two backward corrections of the clocks. Times and offsets are in milliseconds.
type era struct {
	samples []ClockSample
	// aheadOfHost is the smallest Record.aheadOfHost in the era.
	aheadOfHost int64
	// correctedAt is the moment at which the clocks were set back, or the constant never if they were not.
	correctedAt int64
	// aheadMs is how far the clocks were ahead before they were set back.
	aheadMs int64
	// hasAheadSince is true if aheadSince is valid.
	hasAheadSince bool
	// aheadSince is the real time from which the clocks were ahead.
	aheadSince int64
}

// eras returns the eras of a cluster, in ascending order.
func eras(records []*Record) (result []era) {
	type sampleWithOffset struct {
		ClockSample
		aheadOfHost int64
	}
	var samples []sampleWithOffset
	var previous *Record
	for _, r := range records {
		for _, s := range r.ClockSamples {
			samples = append(samples, sampleWithOffset{s, never})
		}
		samples = append(samples, sampleWithOffset{r.clockSample(previous), r.aheadOfHost()})
		previous = r
	}
	slices.SortStableFunc(samples, func(a, b sampleWithOffset) int { return cmp.Compare(a.Cut, b.Cut) })
	for i, s := range samples {
		hasJumpedBack := i > 0 && s.isBehind() && (!samples[i-1].isBehind() || s.Clock < samples[i-1].Clock)
		if i == 0 || hasJumpedBack {
			if i > 0 {
				result[len(result)-1].endBefore(s.ClockSample)
			}
			result = append(result, era{correctedAt: never, aheadOfHost: never})
		}
		e := &result[len(result)-1]
		e.samples = append(e.samples, s.ClockSample)
		e.aheadOfHost = min(e.aheadOfHost, s.aheadOfHost)
	}
	return result
}

// endBefore ends an era. next is the first sample after the clocks were corrected.
func (e *era) endBefore(next ClockSample) {
	e.correctedAt = next.Cut
	e.aheadMs = next.Cut - next.Clock
	if next.Leap < 0 {
		e.aheadMs = -next.Leap
	}
	explainsOffset := func(leap int64) bool {
		return max(leap-e.aheadMs, e.aheadMs-leap) <= max(clockSlack.Milliseconds(), e.aheadMs/10)
	}
	for _, s := range slices.Backward(e.samples) {
		if explainsOffset(s.Leap) {
			e.hasAheadSince = true
			e.aheadSince = s.Clock - s.Leap
			return
		}
	}
	if explainsOffset(e.aheadOfHost) {
		e.hasAheadSince = true
		e.aheadSince = e.samples[0].Clock - e.aheadMs
	}
}

// wasAhead reports whether the clocks are known to have been ahead when they showed the given time.
func (e *era) wasAhead(clockTime int64) bool { return e.hasAheadSince && clockTime > e.aheadSince }

// lastMomentAt returns the last moment at which the clocks showed at most the given time. It returns false if that time
// is not in this era.
func (e *era) lastMomentAt(clockTime int64) (moment int64, ok bool) {
	if clockTime >= e.correctedAt {
		return 0, false
	}
	for i, s := range slices.Backward(e.samples) {
		switch next := i + 1; {
		case s.Clock > clockTime:
			continue
		case next < len(e.samples):
			return min(max(s.Cut, clockTime), e.samples[next].Cut), true
		default:
			return max(s.Cut, clockTime), !s.isBehind() || s.Clock == clockTime
		}
	}
	// The time is before the era's first sample, but the log may still cover it.
	return clockTime, !e.samples[0].isBehind()
}

// clockTimeAt returns what the clocks showed at a moment of the era.
func (e *era) clockTimeAt(moment int64) int64 {
	if i := slices.IndexFunc(e.samples, func(s ClockSample) bool { return s.Cut == moment }); i >= 0 {
		return e.samples[i].Clock
	}
	return moment
}

// Period is an interval in which any moment can be restored. From and To are Unix milliseconds by the nodes' clocks.
type Period struct {
	From, To int64
	// AheadMs is how many milliseconds the clocks were ahead, if the period ends with their correction.
	AheadMs int64
}

// Periods returns the periods of a cluster in the order in which they occurred. The records must be sorted by cut.
func Periods(records []*Record) (periods []Period) {
	allEras := eras(records)
	for _, s := range Spans(records) {
		for i := range allEras {
			e := &allEras[i]
			from, to := s.From, min(s.To, e.correctedAt-1)
			if i > 0 {
				from = max(from, e.samples[0].Cut)
			}
			if from > to {
				continue
			}
			p := Period{From: e.clockTimeAt(from), To: e.clockTimeAt(to)}
			if to < s.To {
				p.AheadMs = e.aheadMs
			}
			periods = append(periods, p)
		}
	}
	return periods
}

// A Choice is one of the moments that a wall-clock time can refer to.
type Choice struct {
	Moment int64
	// ClockTime is the time that the nodes' clocks showed at Moment.
	ClockTime int64
	// AheadMs is how many milliseconds the clocks were ahead, if that is known.
	AheadMs int64
	// CorrectedAt is the time that the clocks showed when they were corrected, or math.MaxInt64 if they were not.
	CorrectedAt int64
}

// String describes the moment for an operator.
func (c Choice) String() string {
	switch {
	case c.AheadMs > 0:
		return fmt.Sprintf("%s, when the clocks of the nodes were %v ahead and showed %s", TimeText(c.ClockTime-c.AheadMs), milliseconds(c.AheadMs), TimeText(c.ClockTime))
	case c.CorrectedAt != never:
		return fmt.Sprintf("%s, before the clocks of the nodes were put back at %s", TimeText(c.ClockTime), TimeText(c.CorrectedAt))
	}
	return TimeText(c.ClockTime) + " by clocks that were right"
}

func milliseconds(n int64) time.Duration {
	return (time.Duration(n) * time.Millisecond).Round(time.Second)
}

// Choices returns the moments that a time can refer to, in ascending order. Usually there is one. If the clocks were
// ahead, the time can mean either what they showed or the real time.
func Choices(records []*Record, wallTime int64) (choices []Choice) {
	allEras := eras(records)
	intervalStarts := restorableStarts(records)
	isRestorable := func(moment int64) bool {
		for i, from := range intervalStarts {
			if from <= moment && moment <= records[i].Cut {
				return true
			}
		}
		return false
	}
	add := func(e *era, clockTime int64) {
		moment, ok := e.lastMomentAt(clockTime)
		// The moment may only approximate the requested time. If a gap follows such a moment, the requested time
		// is in that gap, and cannot be restored.
		ok = ok && isRestorable(moment) && (e.clockTimeAt(moment) == clockTime || moment == clockTime || isRestorable(moment+1))
		if !ok || slices.ContainsFunc(choices, func(c Choice) bool { return c.Moment == moment }) {
			return
		}
		c := Choice{Moment: moment, ClockTime: e.clockTimeAt(moment), CorrectedAt: e.correctedAt}
		if e.wasAhead(clockTime) {
			c.AheadMs = e.aheadMs
		}
		choices = append(choices, c)
	}
	for i := range allEras {
		e := &allEras[i]
		// The clocks never showed a time that they jumped over.
		if skipped := e.hasAheadSince && wallTime > e.aheadSince && wallTime <= e.aheadSince+e.aheadMs; !skipped {
			add(e, wallTime)
		}
		if e.wasAhead(wallTime) {
			add(e, wallTime+e.aheadMs)
		}
	}
	slices.SortFunc(choices, func(a, b Choice) int { return cmp.Compare(a.Moment, b.Moment) })
	return choices
}

// ErrAmbiguous means that a time refers to several moments.
var ErrAmbiguous = errors.New("this time can stand for several moments, because the clocks of the nodes were wrong")

// PlanForWallTime returns the plan for restoring a wall-clock time, and the moment that the time refers to. If there are several
// moments, occurrence selects one, counting from 1. If occurrence is 0, the time must be unambiguous. All records must
// belong to one cluster.
func PlanForWallTime(records []*Record, wallTime int64, occurrence int) (*Plan, Choice, error) {
	choices := Choices(records, wallTime)
	if len(choices) == 0 {
		return nil, Choice{}, notRestorableError(records, wallTime)
	}
	if occurrence > len(choices) {
		return nil, Choice{}, fmt.Errorf("%s refers to only %s, so there is no occurrence %d", TimeText(wallTime), phrase.Count(len(choices), "moment"), occurrence)
	}
	if occurrence == 0 && len(choices) > 1 {
		text := ""
		for i, c := range choices {
			text += fmt.Sprintf("\n  --occurrence %d: %v", i+1, c)
		}
		return nil, Choice{}, fmt.Errorf("%w. Choose one:%s", ErrAmbiguous, text)
	}
	c := choices[max(occurrence, 1)-1]
	p, err := PlanForMoment(records, c.Moment)
	return p, c, err
}

// IsPlain reports whether the moment equals the requested time, with no clock correction involved.
func (c Choice) IsPlain(wallTime int64) bool {
	return c.Moment == wallTime && c.AheadMs == 0 && c.CorrectedAt == never
}
