package backup

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// timeline models a cluster with one write per second, and an archive that saves a record every 10 seconds. All times
// are in milliseconds.
type timeline struct {
	records []*Record
	writes  []timelineWrite
}

type timelineWrite struct{ realTime, moment int64 }

const (
	second = int64(1000)
	minute = 60 * second
	hour   = 60 * minute
	noon   = 1_800_000_000_000
)

// newTimeline returns the timeline of an archive that starts at noon. The function aheadMsAt returns how far the node
// clocks are ahead at a given real time. If sameHost is true, the archive's own clock has the same error.
func newTimeline(endTime int64, sameHost bool, aheadMsAt func(real int64) int64) *timeline {
	p := new(timeline)
	moment, savedIndex := int64(0), uint64(0)
	var previousReading clockReading
	began := time.Now()
	for realTime := int64(noon); realTime < endTime; realTime += second {
		clockTime := realTime + aheadMsAt(realTime)
		moment = max(moment, clockTime)
		p.writes = append(p.writes, timelineWrite{realTime, moment})
		if (realTime-noon)%(10*second) != 0 {
			continue
		}
		last := uint64(len(p.writes))
		reading := clockReading{clockTime + cutAhead.Milliseconds(), began.Add(time.Duration(realTime-noon) * time.Millisecond)}
		r := &Record{Cut: max(moment, reading.nodesTime), Clock: reading.nodesTime, Leap: reading.leapSince(previousReading), Ended: time.UnixMilli(realTime)}
		if sameHost {
			r.Ended = time.UnixMilli(clockTime)
		}
		g := Group{ID: 2, After: savedIndex, Last: last}
		if savedIndex == 0 {
			g.After = last
			g.Index = last
			g.State = repository.Stream{Bytes: 1}
		}
		r.Groups = []Group{g}
		p.records = append(p.records, r)
		moment = r.Cut + 1
		savedIndex = last
		previousReading = reading
	}
	return p
}

// lastWriteAt returns the real time of the last write that a restore to the given moment includes.
func (p *timeline) lastWriteAt(moment int64) int64 {
	i, _ := slices.BinarySearchFunc(p.writes, moment+1, func(w timelineWrite, m int64) int { return int(min(max(w.moment-m, -1), 1)) })
	return p.writes[i-1].realTime
}

// joined returns a copy of p in which the records of each hour are joined.
func (p *timeline) joined() *timeline {
	j := &timeline{writes: p.writes, records: slices.Clone(p.records[:1])}
	for batch := range slices.Chunk(p.records[1:], 360) {
		if joined := Join(batch); joined != nil {
			batch = []*Record{joined}
		}
		j.records = append(j.records, batch...)
	}
	return j
}

// TestTimesWhenClocksWereAhead restores to times before, during and after a period in which all clocks were two hours
// ahead. One of the choices must match the real time to within one record. If the clocks also showed that time at
// another moment, Choices must offer both.
func TestTimesWhenClocksWereAhead(t *testing.T) {
	const wrongFrom, correctedAt, end = noon + hour, noon + 4*hour, noon + 9*hour
	for name, test := range map[string]struct {
		aheadSince int64
		sameHost   bool
	}{
		"the clocks jump ahead":                        {aheadSince: wrongFrom, sameHost: true},
		"the archive's clock is right":                 {aheadSince: wrongFrom, sameHost: false},
		"the clocks are ahead when the archive begins": {aheadSince: 0, sameHost: false},
	} {
		p := newTimeline(end, test.sameHost, func(real int64) int64 {
			if real >= test.aheadSince && real < correctedAt {
				return 2 * hour
			}
			return 0
		})
		for _, p := range []*timeline{p, p.joined()} {
			for wallTime := int64(noon) + minute; wallTime < end-minute; wallTime += 17*minute + 1234 {
				choices := Choices(p.records, wallTime)
				matchesRealTime := func(c Choice) bool {
					got := p.lastWriteAt(c.Moment)
					return got <= wallTime && got > wallTime-11*second
				}
				if !slices.ContainsFunc(choices, matchesRealTime) {
					t.Errorf("%s, %d records: %s is not among %v", name, len(p.records), TimeText(wallTime), choices)
				}
				// The wrong clocks showed this time two hours before it really came.
				wasShownEarlier := wallTime >= max(test.aheadSince, noon)+2*hour && wallTime < correctedAt+2*hour
				if want := 1 + boolToInt(wasShownEarlier); len(choices) != want {
					t.Errorf("%s, %d records: the choices for %s are %v, want %d of them", name, len(p.records), TimeText(wallTime), choices, want)
				}
			}
		}
	}
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// asRelease0_2 returns the records as release 0.2.0 would have written them, on a host whose clock is slow by the given
// amount.
func (p *timeline) asRelease0_2(slowByMs int64) *timeline {
	old := &timeline{writes: p.writes}
	for _, r := range p.records {
		r := *r
		r.Clock = 0
		r.Leap = 0
		r.Ended = r.Ended.Add(-time.Duration(slowByMs) * time.Millisecond)
		r.Began = r.Ended.Add(-time.Second)
		old.records = append(old.records, &r)
	}
	return old
}

// TestASlowComputerChangesNoTimes uses records of release 0.2.0, which lack the nodes' clocks. The clock of the
// archive's host may be wrong, and must not affect the choice.
func TestASlowComputerChangesNoTimes(t *testing.T) {
	p := newTimeline(noon+3*hour, true /* sameHost */, func(int64) int64 { return 0 }).asRelease0_2(5 * minute)
	for _, p := range []*timeline{p, p.joined()} {
		for wallTime := int64(noon) + minute; wallTime < noon+3*hour-minute; wallTime += 61234 {
			if c := Choices(p.records, wallTime); len(c) != 1 || c[0].Moment != wallTime {
				t.Fatalf("the choices for %s are %v, want only that time", TimeText(wallTime), c)
			}
		}
	}
}

// TestClocksAheadInOldRecords uses clocks that were two hours ahead when the archive started, and were
// corrected later. In records of release 0.2.0 the only sign of this is that the cuts stop advancing.
func TestClocksAheadInOldRecords(t *testing.T) {
	const correctedAt, end = noon + 3*hour, noon + 8*hour
	p := newTimeline(end, false /* sameHost */, func(real int64) int64 {
		if real < correctedAt {
			return 2 * hour
		}
		return 0
	}).asRelease0_2(0)
	for wallTime := int64(noon) + minute; wallTime < end-minute; wallTime += 17*minute + 1234 {
		choices := Choices(p.records, wallTime)
		if !slices.ContainsFunc(choices, func(c Choice) bool {
			got := p.lastWriteAt(c.Moment)
			return got <= wallTime && got > wallTime-21*second
		}) {
			t.Errorf("%s is not among %v", TimeText(wallTime), choices)
		}
	}
}

// TestTimesWithCorrectClocks checks that with correct clocks each time maps to exactly one moment, which equals the time.
func TestTimesWithCorrectClocks(t *testing.T) {
	// The clocks differ by a few seconds.
	p := newTimeline(noon+2*hour, true /* sameHost */, func(real int64) int64 { return real % 7 * second })
	for _, p := range []*timeline{p, p.joined()} {
		for wallTime := int64(noon) + minute; wallTime < noon+2*hour-minute; wallTime += 61234 {
			if c := Choices(p.records, wallTime); len(c) != 1 || c[0].Moment != wallTime || c[0].AheadMs != 0 {
				t.Fatalf("the choices for %s are %v, want only that time, with correct clocks", TimeText(wallTime), c)
			}
		}
		if periods := Periods(p.records); len(periods) != 1 {
			t.Errorf("the periods are %v, want one", periods)
		}
	}
}
