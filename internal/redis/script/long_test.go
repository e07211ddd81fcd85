//go:build long

package script

import "testing"

func TestLongHungryScriptsEnd(t *testing.T) { TestHungryScriptsEnd(t) }
