//go:build long

package logstore

import "testing"

func TestLongFailedSyncsKillsAndPowerCuts(t *testing.T) { TestFailedSyncsKillsAndPowerCuts(t) }

// The property test runs again with more cases, because only the Makefile's quick targets limit their number.

func TestLongModelAgreesWithPebble(t *testing.T) { TestModelAgreesWithPebble(t) }
