//go:build long

package rsm

import (
	"fmt"
	"testing"
)

func TestLongFaults(t *testing.T) {
	for seed := range uint64(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runFaults(t, seed, 5 /* rounds */) })
	}
}

func TestLongMistakes(t *testing.T) {
	for seed := range uint64(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runMistakes(t, seed, 3 /* rounds */) })
	}
}
