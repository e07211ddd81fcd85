package report

import (
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// LagMax is the lag above which a standby or an import causes a warning.
const LagMax = time.Minute

// silentAfter is the time without a report after which flotilla follow or flotilla import counts as stopped.
const silentAfter = 10 * time.Second

// ClosedState says why a cluster or a group is closed, that is, does not serve as usual: it is a standby of another cluster,
// imports a Redis, is frozen, or is being restored from a backup.
type ClosedState struct {
	Reason flotillav1.Closure_Reason
	Name   string
	// Lag is how far the slowest group is behind its source. SilentFor is the longest time since a group has heard from
	// flotilla follow or flotilla import. Both are 0 unless the cluster is a standby or runs an import.
	Lag, SilentFor time.Duration
}

// ClosedStateOfCluster returns why a cluster is closed. closed is false if no group reports a closed state.
func ClosedStateOfCluster(s *flotillav1.ClusterStatus, now time.Time) (c ClosedState, closed bool) {
	for _, g := range s.Groups {
		closedState := g.GetClosure()
		if closedState == nil {
			continue
		}
		group := ClosedStateOfGroup(closedState, now)
		group.Lag = max(group.Lag, c.Lag)
		group.SilentFor = max(group.SilentFor, c.SilentFor)
		c = group
		closed = true
	}
	return c, closed
}

// ClosedStateOfGroup returns why one group is closed.
func ClosedStateOfGroup(closedState *flotillav1.Closure, now time.Time) ClosedState {
	c := ClosedState{Reason: closedState.GetReason(), Name: closedState.GetName()}
	if closedState.GetReached() != 0 {
		c.Lag = max(0, now.Sub(time.UnixMilli(closedState.GetReached())))
		c.SilentFor = max(0, now.Sub(time.UnixMilli(closedState.GetReported())))
	}
	return c
}

// Text describes the closed state in a sentence.
func (c ClosedState) Text() string {
	lag := c.Lag.Round(100 * time.Millisecond)
	switch c.Reason {
	case flotillav1.Closure_FOLLOW:
		return fmt.Sprintf("The cluster is a standby (%s), %v behind its primary", c.Name, lag)
	case flotillav1.Closure_IMPORT:
		return fmt.Sprintf("The cluster imports a Redis (%s), is %v behind it, and serves only reads", c.Name, lag)
	case flotillav1.Closure_FREEZE:
		return "The cluster is " + protocol.FreezeText(c.Name) + ", and serves no clients"
	}
	return fmt.Sprintf("The cluster serves no clients until backup %s is restored", c.Name)
}

// Warning returns a warning if a standby or an import lags or has stopped, and otherwise "".
func (c ClosedState) Warning() string {
	command := "flotilla follow"
	if c.Reason == flotillav1.Closure_IMPORT {
		command = "flotilla import"
	}
	switch {
	case c.SilentFor > silentAfter:
		return fmt.Sprintf("%s has not reported for %v: run it again", command, c.SilentFor.Round(time.Second))
	case c.Lag > LagMax:
		return fmt.Sprintf("%s is %v behind: see its output", command, c.Lag.Round(time.Second))
	}
	return ""
}
