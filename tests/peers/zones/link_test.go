package zones

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestALinkDelaysLimitsAndDrops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms, packetBytes = time.Millisecond, 1000
		l := newLink()
		go l.deliver(t.Context(), io.Discard)
		began := time.Now()
		// Each packet takes 1 ms, so 50 can wait behind the first.
		for range 100 {
			l.send(make([]byte, packetBytes), Shape{RoundTrip: 60 * ms, BitsPerSecond: 8e6})
		}
		for _, want := range []struct {
			at      time.Duration
			packets int64
		}{{30 * ms, 0}, {31 * ms, 1}, {50 * ms, 20}, {time.Second, 51}} {
			time.Sleep(want.at - time.Since(began))
			synctest.Wait()
			if got := l.deliveredBytes.Load() / packetBytes; got != want.packets {
				t.Errorf("%d packets have arrived after %v, want %d", got, want.at, want.packets)
			}
		}
	})
}
