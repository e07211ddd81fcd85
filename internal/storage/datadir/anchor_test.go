package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestAnAnchorRefusesToChangeAnotherNodesFiles(t *testing.T) {
	dataDir, exchanges := t.TempDir(), 0
	anchor := NewAnchor(dataDir, func(error) { exchanges++ })
	anchor.SetOwner("own")
	fs, dir := anchor.FS(vfs.Default), filepath.Join(dataDir, StateDir)
	table, ownMark := filepath.Join(dir, "000007.sst"), filepath.Join(dir, ownerPrefix+"own")
	// The directory has no mark at first, as on a disk that was full.
	if err := errors.Join(os.Mkdir(dir, 0o700), MarkOwner(fs, dir, "own"), fs.Link(ownMark, table)); err != nil || exchanges > 0 {
		t.Fatalf("in its own directory, the node gets the error %v, and is stopped %d times", err, exchanges)
	}
	if err := os.Rename(ownMark, filepath.Join(dir, ownerPrefix+"other")); err != nil {
		t.Fatal(err)
	}
	errorOf := func(_ vfs.File, err error) error { return err }
	refusals := map[string]error{
		"Create":        errorOf(fs.Create(table, vfs.WriteCategoryUnspecified)),
		"OpenReadWrite": errorOf(fs.OpenReadWrite(table, vfs.WriteCategoryUnspecified)),
		"ReuseForWrite": errorOf(fs.ReuseForWrite(table, table+"2", vfs.WriteCategoryUnspecified)),
		"Link":          fs.Link(table, table+"3"),
		"Rename":        fs.Rename(table, table+"4"),
		"Remove":        fs.Remove(table),
		"RemoveAll":     fs.RemoveAll(dir),
	}
	for method, err := range refusals {
		if !errors.Is(err, ErrExchanged) {
			t.Errorf("%s returns %v, want ErrExchanged", method, err)
		}
	}
	if exchanges != len(refusals) {
		t.Errorf("the node is stopped %d times, want %d", exchanges, len(refusals))
	}
}
