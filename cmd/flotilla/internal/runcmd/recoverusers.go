package runcmd

import (
	"bytes"
	"fmt"
	"io"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/userfile"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// saveNewerUsers keeps the users that the node in dir knows, if they have changed after the last entry of the recovered
// config group. That entry is 0 if it is unknown. From feature level 9 on, the node applies them itself and deletes the
// file, unless users have changed by then. Below, the operator is told how to apply them. A recovery must not fail for
// their sake, so an error is only printed.
func saveNewerUsers(out io.Writer, dir string, remains *node.Remains, recoveredLast raft.Index) {
	known := remains.Access
	if known.Revision <= uint64(recoveredLast) {
		return
	}
	fmt.Fprintf(out, "this node knows the users as of entry %d, and the recovery may have lost their last changes.\n", known.Revision)
	path := filepath.Join(dir, datadir.NewerUsersFile)
	if err := writeUsers(path, known); err != nil {
		fmt.Fprintf(out, "They could not be saved, so check flotilla user list when the cluster runs: %v\n", err)
		return
	}
	if remains.Level >= protocol.Level9 {
		fmt.Fprintln(out, "If they are newer, it applies them when it starts. Change no user before that.")
		return
	}
	if recoveredLast == 0 {
		fmt.Fprintf(out, "They may be older or newer than the recovered ones. When the cluster runs, compare flotilla user list with %s\n", path)
		return
	}
	fmt.Fprintf(out, "When the cluster runs, apply them. If several nodes say so, take the one with the highest entry:\n"+
		"  flotilla user set --delete-others --file %s\n", cli.ShellQuote(path))
	if known.Enforced {
		fmt.Fprintln(out, "  flotilla access enforce")
	}
	fmt.Fprintln(out, "Do that before you change any user. flotilla status warns until you delete the file.")
}

func writeUsers(path string, known shardmap.Access) error {
	var text bytes.Buffer
	fmt.Fprintf(&text, "# The users as of entry %d of the config group.\n", known.Revision)
	for _, stored := range known.Users {
		u := access.Parse(stored.Name, stored.Rules)
		u.Revision = stored.Revision
		if err := userfile.Write(&text, u); err != nil {
			return err
		}
	}
	return disk.WriteFile(disk.Private(vfs.Default), path, text.Bytes())
}
