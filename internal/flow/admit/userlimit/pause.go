package userlimit

import "time"

// A Redis or HTTP client does not tell its timeout. If its request runs just before that, the response comes too late,
// and many libraries send the request again. In a queue that is longer than the timeout, this would happen to nearly
// every request, because the first in line is always about to give up. But timeouts are nearly always whole seconds.
const (
	// pauseBefore is the time that a request gets for running, before a whole second of its wait is complete.
	pauseBefore = 400 * time.Millisecond
	// pauseAfter is the time that a client gets for closing its connection after its timeout.
	pauseAfter = 200 * time.Millisecond
)

// PauseAfter returns how much longer a request should wait that has got its turn after the given time. It must run
// only if its client is still connected then.
func PauseAfter(waited time.Duration) time.Duration {
	nextSecond := (waited + pauseBefore).Truncate(time.Second)
	if nextSecond == 0 {
		return 0
	}
	return max(nextSecond+pauseAfter-waited, 0)
}
