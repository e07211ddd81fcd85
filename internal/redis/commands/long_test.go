//go:build long

package commands

import "testing"

// These tests run other tests again under a name that begins with TestLong, so that size.Choose picks its larger sizes.

func TestLongStringsInPages(t *testing.T)     { TestStringsInPages(t) }
func TestLongListsInPages(t *testing.T)       { TestListsInPages(t) }
func TestLongZSetsInPages(t *testing.T)       { TestZSetsInPages(t) }
func TestLongSetsInPages(t *testing.T)        { TestSetsInPages(t) }
func TestLongHashesInPages(t *testing.T)      { TestHashesInPages(t) }
func TestLongStreamsInPages(t *testing.T)     { TestStreamsInPages(t) }
func TestLongManyPendingEntries(t *testing.T) { TestManyPendingEntries(t) }

func TestLongOddArguments(t *testing.T) { TestOddArguments(t) }

func TestLongRandomStreams(t *testing.T) { TestRandomStreams(t) }
