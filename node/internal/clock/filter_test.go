package clock

import (
	"testing"
	"time"
)

// TestClockFilter changes a clock, and reads it every second for ten minutes.
func TestClockFilter(t *testing.T) {
	const (
		s, m, h    = time.Second, time.Minute, time.Hour
		trustAfter = clockTrustAfter
	)
	type change struct {
		at time.Duration
		// ahead is the clock's offset from the correct time after this change.
		ahead time.Duration
	}
	for _, c := range []struct {
		name string
		// clock lists the changes of the machine's clock.
		clock []change
		// want lists the expected changes of the filtered time.
		want []change
	}{
		{"right", nil, nil},
		{"ahead for seconds", []change{{m, 2 * h}, {m + 10*s, 0}}, nil},
		{"ahead for good", []change{{m, 2 * h}}, []change{{m + trustAfter, 2 * h}}},
		{"wrong at the start, then corrected", []change{{0, 2 * h}, {m, 0}}, []change{{0, 2 * h}, {m, 0}}},
		{"wrong at the start, corrected, and wrong again later", []change{{0, 2 * h}, {m, 0}, {m + trustAfter, 2 * h}, {m + trustAfter + 5*s, 0}}, []change{{0, 2 * h}, {m, 0}}},
		{"set back for seconds", []change{{m, -2 * h}, {m + 10*s, 0}}, []change{{m, -2 * h}, {m + 10*s, 0}}},
		{"set back in steps, and corrected", []change{{m, -h}, {m + 20*s, -2 * h}, {m + 40*s, 0}}, []change{{m, -h}, {m + 20*s, -2 * h}, {m + 40*s, 0}}},
		{"set back for longer", []change{{m, -h}, {m + trustAfter, 0}}, []change{{m, -h}, {m + 2*trustAfter, 0}}},
		{"ahead, then further", []change{{m, h}, {m + 40*s, 9999 * h}}, []change{{m + trustAfter, h}, {m + 2*trustAfter + s, 9999 * h}}},
		{"ahead, then less far", []change{{m, 9999 * h}, {m + 20*s, h}}, []change{{m + trustAfter, h}}},
		{"small steps", []change{{m, s}, {2 * m, 2 * s}}, []change{{m, s}, {2 * m, 2 * s}}},
		{"ahead, then set back beyond the right time", []change{{m, h}, {m + s, -h}, {m + 2*s, 0}}, []change{{m + s, -h}, {m + 2*s, 0}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			aheadAt := func(changes []change, now time.Duration) (ahead time.Duration) {
				for _, c := range changes {
					if c.at <= now {
						ahead = c.ahead
					}
				}
				return ahead
			}
			const boot = 400_000 * h // This is the time since 1970.
			var f clockFilter
			for now := time.Duration(0); now <= 10*m; now += s {
				if got, want := f.read(boot+now+aheadAt(c.clock, now), clockSettleTime+now)-boot-now, aheadAt(c.want, now); got != want {
					t.Fatalf("after %v the filtered time is %v ahead, want %v", now, got, want)
				}
			}
		})
	}
}

// In TestClockOfAMachineThatHasJustStarted, the time service corrects a clock that was
// behind. The filter must suppress a jump only after the machine has been up for
// clockSettleTime.
func TestClockOfAMachineThatHasJustStarted(t *testing.T) {
	const boot = 400_000 * time.Hour // This is the time since 1970.
	var f clockFilter
	for _, c := range []struct{ uptime, ahead, want time.Duration }{
		{20 * time.Second, -2 * time.Hour, -2 * time.Hour},
		{25 * time.Second, 0, 0},
		{clockSettleTime - time.Second, time.Hour, time.Hour},
		{clockSettleTime, 3 * time.Hour, time.Hour},
		{clockSettleTime + clockTrustAfter, 3 * time.Hour, 3 * time.Hour},
	} {
		if got := f.read(boot+c.uptime+c.ahead, c.uptime) - boot - c.uptime; got != c.want {
			t.Errorf("the machine is up for %v, its clock is %v ahead: the filtered time is %v ahead, want %v", c.uptime, c.ahead, got, c.want)
		}
	}
}

// TestAClockThatIsSlewed checks that neither slewing nor a suspended machine looks like a
// jump. The fastest time service slews a clock by 8%.
func TestAClockThatIsSlewed(t *testing.T) {
	var f clockFilter
	wall := 400_000 * time.Hour
	for uptime := clockSettleTime; uptime < 9*time.Hour; uptime += clockEvery {
		if got := f.read(wall, uptime); got != wall {
			t.Fatalf("after %v: %v, the clock shows %v", uptime, got, wall)
		}
		wall += clockEvery + clockEvery*8/100
		if uptime == 30*time.Minute {
			uptime += 8 * time.Hour
			wall += 8 * time.Hour
		}
	}
}

// TestWallClock checks that the node's clock follows the machine's, but ignores a jump
// until it is accepted.
func TestWallClock(t *testing.T) {
	ahead, began := time.Duration(0), time.Now()
	c := Wall{
		clock:  func() time.Time { return time.Now().Round(0).Add(ahead) },
		uptime: func() time.Duration { return clockSettleTime + time.Since(began) },
	}
	expectAhead := func(want time.Duration) {
		t.Helper()
		if off := time.Duration(c.Now()-time.Now().UnixMilli())*time.Millisecond - want; off.Abs() > 500*time.Millisecond {
			t.Errorf("the clock is %v off from the expected offset of %v", off, want)
		}
	}
	expectAhead(0)
	ahead = 2 * time.Hour
	expectAhead(0)
	if jump := c.jump(); jump.Round(time.Second) != ahead {
		t.Errorf("a jump of %v, want %v", jump, ahead)
	}
	c.accept()
	expectAhead(ahead)
	ahead = 0
	expectAhead(0)
	if jump := c.jump(); jump != 0 {
		t.Errorf("a jump of %v after the clock was corrected, want none", jump)
	}
}

// TestUptime checks that the uptime advances as fast as the clock.
func TestUptime(t *testing.T) {
	began := time.Now()
	before := uptime()
	time.Sleep(20 * time.Millisecond)
	if advance, want := uptime()-before, time.Since(began); advance < 19*time.Millisecond || advance > want+time.Millisecond {
		t.Errorf("the uptime has advanced by %v in %v", advance, want)
	}
}

// TestOtherNodesConfirmAJump checks that a jump is accepted at once if it makes the clock
// agree with the other nodes.
func TestOtherNodesConfirmAJump(t *testing.T) {
	const h = time.Hour
	for _, c := range []struct {
		// In a name, "it" is this node's clock before the jump.
		name          string
		jump          time.Duration
		readings      []clockReading
		wantConfirmed bool
	}{
		{"it was behind", h, clocksAhead(0, h, h+clockBound/2), true},
		{"it was behind the only other node", h, clocksAhead(0, h), true},
		{"it was right", h, clocksAhead(0, 0, 0), false},
		{"the others differ", h, clocksAhead(0, 0, h), false},
		{"no other node is up", h, clocksAhead(0), false},
		{"no jump", 0, clocksAhead(0, 0, 0), false},
	} {
		if got := confirmsJump(c.jump, c.readings); got != c.wantConfirmed {
			t.Errorf("%s: confirmsJump returns %v, want %v", c.name, got, c.wantConfirmed)
		}
	}
}
