package node

import (
	"fmt"
	"time"
)

// followJump handles a jump of this node's clock. It logs when the node stops trusting its clock, and when it trusts
// it again. It returns how far the machine's clock is ahead of the time that the node uses, or 0. lastJump is the
// result of the previous call, and readings is the result of clockReadings.
func (n *Node) followJump(lastJump time.Duration, readings []clockReading) (jump time.Duration) {
	jump = n.clock.jump()
	if confirmsJump(jump, readings) {
		n.clock.accept()
		jump = 0
	}
	switch {
	case jump != 0 && lastJump == 0:
		n.logger.Warn("this node's clock has jumped ahead: check its time service. The node continues with the earlier time, unless the new one lasts", "by", roundedText(jump), "for", clockTrustAfter)
	case jump == 0 && lastJump != 0:
		n.logger.Info("this node goes by its clock again")
	}
	return jump
}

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
