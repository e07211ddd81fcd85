package clock

import (
	"fmt"
	"time"
)

// confirmsJump reports whether the other nodes show the time to which this node's clock has
// jumped. If so, the clock was wrong before and is right now.
func confirmsJump(jump time.Duration, readings []clockReading) bool {
	if jump == 0 || len(readings) < 2 {
		return false
	}
	low, high := medians(readings[1:])
	return (low-jump).Abs() <= clockBound && (high-jump).Abs() <= clockBound
}

func jumpWarning(jump time.Duration) string {
	return fmt.Sprintf("its clock has jumped %s ahead: check its time service. The node continues with the earlier time, unless the new one lasts for %d seconds", roundedText(jump), clockTrustAfter/time.Second)
}
