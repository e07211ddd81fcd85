//go:build !unix

package cputime

import "time"

// used returns the wall clock time, because CPU time is not available on this platform.
func used() time.Duration { return time.Duration(time.Now().UnixNano()) }
