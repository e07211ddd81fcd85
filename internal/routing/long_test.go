//go:build long

package routing

import "testing"

func TestLongSimulation(t *testing.T) { TestSimulation(t) }

// Property tests draw more cases here, because only the quick targets of the Makefile limit them.

func TestLongNumbersAgainstAModel(t *testing.T) { TestNumbersAgainstAModel(t) }
