//go:build long

package logstore

import "testing"

func TestLongFailedSyncsKillsAndPowerCuts(t *testing.T) { TestFailedSyncsKillsAndPowerCuts(t) }

// Property tests draw more cases here, because only the quick targets of the Makefile limit them.

func TestLongModelAgreesWithPebble(t *testing.T) { TestModelAgreesWithPebble(t) }
