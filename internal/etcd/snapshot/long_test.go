//go:build long

package snapshot

import "testing"

func TestLongDamageNeverCrashes(t *testing.T) { TestDamageNeverCrashes(t) }
