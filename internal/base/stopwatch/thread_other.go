//go:build !linux && !darwin

package stopwatch

import "time"

const hasThreadClock = false

func threadTime() time.Duration { return 0 }
