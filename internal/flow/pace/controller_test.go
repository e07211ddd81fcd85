package pace

import (
	"testing"
	"time"
)

func TestStep(t *testing.T) {
	const ms, high = time.Millisecond, 40 * Floor
	for name, test := range map[string]struct {
		before controller
		sample sample
		want   controller
	}{
		"all is well":              {controller{rate: high}, sample{used: high}, controller{rate: 45 * Floor}},
		"the rate is not used":     {controller{rate: high}, sample{used: high / 4}, controller{rate: high}},
		"little is used":           {controller{rate: 2 * Floor}, sample{}, controller{rate: 2*Floor + Floor/4}},
		"a few late wake-ups":      {controller{rate: high}, sample{used: high, late: stepInterval / latePart}, controller{rate: 45 * Floor}},
		"late wake-ups":            {controller{rate: high}, sample{used: high, late: 2 * stepInterval / latePart}, controller{rate: 30 * Floor}},
		"a quota is used up":       {controller{rate: high}, sample{used: high, late: 60 * ms}, controller{rate: 20 * Floor}},
		"a cut begins at the use":  {controller{rate: high}, sample{used: 12 * Floor, late: 60 * ms}, controller{rate: 12 * Floor}},
		"a cut takes its time":     {controller{rate: high, hasCut: true}, sample{used: high, late: 60 * ms}, controller{rate: high}},
		"the floor holds":          {controller{rate: Floor + 1}, sample{late: 90 * ms}, controller{rate: Floor}},
		"slow syncs":               {controller{rate: high, usualSync: ms}, sample{used: high, syncTime: 15 * ms}, controller{rate: 30 * Floor, usualSync: ms}},
		"very slow syncs":          {controller{rate: high, usualSync: ms}, sample{used: high, syncTime: 80 * ms}, controller{rate: 20 * Floor, usualSync: ms}},
		"the noise of a fast disk": {controller{rate: high, usualSync: ms / 10}, sample{used: high, syncTime: 2 * ms}, controller{rate: 45 * Floor, usualSync: ms / 10}},
		"a disk is always slow":    {controller{rate: high, usualSync: 50 * ms}, sample{used: high, syncTime: 80 * ms}, controller{rate: 45 * Floor, usualSync: 50 * ms}},
		"the first sync":           {controller{rate: high}, sample{used: high, syncTime: 80 * ms}, controller{rate: 45 * Floor, usualSync: 80 * ms}},
		"a disk has become slow":   {controller{rate: Floor, usualSync: ms}, sample{syncTime: 17 * ms}, controller{rate: Floor, usualSync: 2 * ms}},
		"a disk has become fast":   {controller{rate: high, usualSync: 17 * ms}, sample{syncTime: ms}, controller{rate: high, usualSync: 16 * ms}},
	} {
		test.sample.elapsed, test.sample.hasClients = stepInterval, true
		got := test.before
		test.want.hasCut = test.want.rate < test.before.rate
		if got.step(test.sample); got != test.want {
			t.Errorf("%s: got %+v, want %+v", name, got, test.want)
		}
	}
}

func TestOverdue(t *testing.T) {
	const ms = time.Millisecond
	for name, test := range map[string]struct {
		delays []time.Duration
		want   time.Duration
	}{
		"an idle machine":   {[]time.Duration{0, lateSlack, lateSlack / 2}, 0},
		"coarse timers":     {[]time.Duration{6 * ms, 6 * ms, 6 * ms}, 0},
		"one long stall":    {[]time.Duration{0, 50 * ms, 0}, 50*ms - lateSlack},
		"only a long stall": {[]time.Duration{200 * ms}, 200*ms - probeInterval - lateSlack},
	} {
		if got := overdue(test.delays); got != test.want {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}
}
