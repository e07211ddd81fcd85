package storedtext

import (
	"fmt"
	"regexp"
	"strings"
)

// This file recognises the lines of a status, a node report or a forecast.

// WaitsForMoreNodes reports whether too few nodes are up to create the first groups.
func WaitsForMoreNodes(line string) bool { return strings.HasPrefix(line, "more nodes: ") }

// WaitsForLeader reports whether a line is about a missing leader.
func WaitsForLeader(line string) bool { return strings.HasPrefix(line, "a leader of group ") }

// WaitsForRemake reports whether a line is about lost shards.
func WaitsForRemake(line string) bool { return strings.HasPrefix(line, "an operator: shards ") }

// OmitsOthers reports whether a line ends a list that was too long.
func OmitsOthers(line string) bool { return line == "more of the same kind" }

var probation = regexp.MustCompile(`^node \d+ \(.*\) is on probation`)

// IsProbation reports whether a warning of the planner is about a node on probation.
func IsProbation(line string) bool { return probation.MatchString(line) }

// WantedConfigReplicas returns the number of replicas that the config group waits for, or 0 for any other line.
func WantedConfigReplicas(line string) (replicas uint32) {
	if _, err := fmt.Sscanf(line, "the config group to have %d replicas", &replicas); err != nil {
		return 0
	}
	return replicas
}

// GroupOfWait returns the group that a line is about, or 0.
func GroupOfWait(line string) (group uint64) {
	_, rest, _ := strings.Cut(line, " of group ")
	if _, err := fmt.Sscanf(rest, "%d", &group); err != nil {
		return 0
	}
	return group
}
