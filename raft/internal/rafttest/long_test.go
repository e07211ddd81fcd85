//go:build long

package rafttest

import "testing"

func TestLongSimulation(t *testing.T) { TestSimulation(t) }
