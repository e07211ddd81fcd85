//go:build long

package logstore

import "testing"

func TestLongFailedSyncsKillsAndPowerCuts(t *testing.T) { TestFailedSyncsKillsAndPowerCuts(t) }

// The property test runs again here, with more cases: the Makefile limits
// their number only in its quick targets.

func TestLongModelAgreesWithStore(t *testing.T) { TestModelAgreesWithStore(t) }
