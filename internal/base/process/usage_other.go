//go:build !unix

package process

import "time"

// Usage is not known on this system.
func Usage() (user, system time.Duration, peak uint64) { return 0, 0, 0 }
