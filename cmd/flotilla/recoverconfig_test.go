package main

import (
	"regexp"
	"testing"
)

func TestANodeWithALaterLogDoesNotFollow(t *testing.T) {
	operate(t, func(t *testing.T, c operated) {
		c.Found(3, smallShape)
		c.Stop(2)
		c.must("user set late on")
		c.Stop(1)
		c.Stop(0)
		at := func(i int) string { return "config recover --data-dir " + c.Nodes[i].DataDir }
		recoverFrom := func(i int) string {
			return regexp.MustCompile(` --last-entry .*`).FindString(c.expect(at(i)+" --accept-loss", exitOK, ""))
		}
		stale := recoverFrom(2)
		c.expect(at(0)+stale, exitFailed, "has a later log")
		c.expect(at(0)+stale+" --last-entry 1:2x", exitUsage, "TERM:INDEX")
		latest := recoverFrom(0)
		c.expect(at(0)+stale+" --instead", exitFailed, "has a later log")
		c.must(at(2)+latest+" --instead", at(2)+latest, at(0)+latest)
	})
}
