package backup

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

// past is a cluster with a write each second, of which an archive saves a record every 10 seconds. All times are in ms.
type past struct {
	records []*Record
	writes  []pastWrite
}

type pastWrite struct{ real, shown, moment int64 }

const (
	second = int64(1000)
	minute = 60 * second
	hour   = 60 * minute
	noon   = 1_800_000_000_000
)

// archived is what an archive has from noon on. ahead tells how far the clocks are ahead at a real time. The computer of the archive has the same clock if sameHost.
func archived(until int64, sameHost bool, ahead func(real int64) int64) *past {
	p := new(past)
	moment, saved := int64(0), uint64(0)
	var before reading
	began := time.Now()
	for real := int64(noon); real < until; real += second {
		shown := real + ahead(real)
		moment = max(moment, shown)
		p.writes = append(p.writes, pastWrite{real, shown, moment})
		if (real-noon)%(10*second) != 0 {
			continue
		}
		last := uint64(len(p.writes))
		now := reading{shown + cutAhead.Milliseconds(), began.Add(time.Duration(real-noon) * time.Millisecond)}
		r := &Record{Cut: max(moment, now.shown), Clock: now.shown, Leap: now.leapSince(before), Ended: time.UnixMilli(real)}
		if sameHost {
			r.Ended = time.UnixMilli(shown)
		}
		g := Group{ID: 2, After: saved, Last: last}
		if saved == 0 {
			g.After, g.Index, g.State = last, last, repository.Stream{Bytes: 1}
		}
		r.Groups = []Group{g}
		p.records = append(p.records, r)
		moment, saved, before = r.Cut+1, last, now
	}
	return p
}

// at returns the real time of the last write that there is at a moment.
func (p *past) at(moment int64) int64 {
	i, _ := slices.BinarySearchFunc(p.writes, moment+1, func(w pastWrite, m int64) int { return int(min(max(w.moment-m, -1), 1)) })
	return p.writes[i-1].real
}

// joined has the records of each hour joined.
func (p *past) joined() *past {
	j := &past{writes: p.writes, records: slices.Clone(p.records[:1])}
	for some := range slices.Chunk(p.records[1:], 360) {
		if one := Join(some); one != nil {
			some = []*Record{one}
		}
		j.records = append(j.records, some...)
	}
	return j
}

// TestTimesWhenClocksWereAhead goes back to times before, while and after all clocks were two hours ahead. What the real time chooses has everything
// until then, and nothing that is later than the next record. If the clocks showed the same time at another moment, both are offered.
func TestTimesWhenClocksWereAhead(t *testing.T) {
	const wrong, right, end = noon + hour, noon + 4*hour, noon + 9*hour
	for name, x := range map[string]struct {
		since    int64
		sameHost bool
	}{
		"they leap":                              {wrong, true},
		"the archive's clock is right":           {wrong, false},
		"they are ahead when the archive begins": {0, false},
	} {
		p := archived(end, x.sameHost, func(real int64) int64 {
			if real >= x.since && real < right {
				return 2 * hour
			}
			return 0
		})
		for _, p := range []*past{p, p.joined()} {
			for at := int64(noon) + minute; at < end-minute; at += 17*minute + 1234 {
				choices := Choices(p.records, at)
				isReal := func(c Choice) bool { got := p.at(c.Moment); return got <= at && got > at-11*second }
				if !slices.ContainsFunc(choices, isReal) {
					t.Errorf("%s, %d records: %s is not among %v", name, len(p.records), TimeText(at), choices)
				}
				shownBefore := at >= max(x.since, noon)+2*hour && at < right+2*hour // and not really then
				if want := 1 + flag(shownBefore); len(choices) != want {
					t.Errorf("%s, %d records: %s: %v, want %d", name, len(p.records), TimeText(at), choices, want)
				}
			}
		}
	}
}

func flag(b bool) int {
	if b {
		return 1
	}
	return 0
}

// released has the records as release 0.2.0 wrote them. The computer of the archive is slow.
func (p *past) released(slow int64) *past {
	old := &past{writes: p.writes}
	for _, r := range p.records {
		r := *r
		r.Clock, r.Leap, r.Ended = 0, 0, r.Ended.Add(-time.Duration(slow)*time.Millisecond)
		r.Began = r.Ended.Add(-time.Second)
		old.records = append(old.records, &r)
	}
	return old
}

// TestASlowComputerChangesNoTimes: records of release 0.2.0 do not have the clocks of the nodes. The one of the computer where the archive ran
// may be wrong.
func TestASlowComputerChangesNoTimes(t *testing.T) {
	p := archived(noon+3*hour, true, func(int64) int64 { return 0 }).released(5 * minute)
	for _, p := range []*past{p, p.joined()} {
		for at := int64(noon) + minute; at < noon+3*hour-minute; at += 61234 {
			if c := Choices(p.records, at); len(c) != 1 || c[0].Moment != at {
				t.Fatalf("%s: %v", TimeText(at), c)
			}
		}
	}
}

// TestReleasedTimesWhenClocksWereAhead: the clocks were two hours ahead when the archive began, and were put right. Records of release 0.2.0 show that
// by cuts that stand still.
func TestReleasedTimesWhenClocksWereAhead(t *testing.T) {
	const right, end = noon + 3*hour, noon + 8*hour
	p := archived(end, false, func(real int64) int64 {
		if real < right {
			return 2 * hour
		}
		return 0
	}).released(0)
	for at := int64(noon) + minute; at < end-minute; at += 17*minute + 1234 {
		choices := Choices(p.records, at)
		if !slices.ContainsFunc(choices, func(c Choice) bool { got := p.at(c.Moment); return got <= at && got > at-21*second }) {
			t.Errorf("%s is not among %v", TimeText(at), choices)
		}
	}
}

// TestTimesOfRightClocks: one moment for each time, that of the same name.
func TestTimesOfRightClocks(t *testing.T) {
	p := archived(noon+2*hour, true, func(real int64) int64 { return real % 7 * second }) // they differ a bit
	for _, p := range []*past{p, p.joined()} {
		for at := int64(noon) + minute; at < noon+2*hour-minute; at += 61234 {
			if c := Choices(p.records, at); len(c) != 1 || c[0].Moment != at || c[0].Ahead != 0 {
				t.Fatalf("%s: %v", TimeText(at), c)
			}
		}
		if periods := Periods(p.records); len(periods) != 1 {
			t.Errorf("%v", periods)
		}
	}
}
