//go:build long

package sim

import "testing"

// These tests repeat the short ones at their full size. size.Choose picks the size from a test's name.

func TestLongSeeds(t *testing.T)                  { TestSeeds(t) }
func TestLongSmallSeeds(t *testing.T)             { TestSmallSeeds(t) }
func TestLongRaces(t *testing.T)                  { TestRaces(t) }
func TestLongUnreadable(t *testing.T)             { TestUnreadable(t) }
func TestLongAnOperatorsHour(t *testing.T)        { TestAnOperatorsHour(t) }
func TestLongEachStepOfAMove(t *testing.T)        { TestEachStepOfAMove(t) }
func TestLongEachStepOfATransaction(t *testing.T) { TestEachStepOfATransaction(t) }
