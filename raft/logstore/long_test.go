//go:build long

package logstore

import "testing"

func TestLongFailedSyncsKillsAndPowerCuts(t *testing.T) { TestFailedSyncsKillsAndPowerCuts(t) }
