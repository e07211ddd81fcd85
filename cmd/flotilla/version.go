package main

import (
	"cmp"
	"fmt"

	"github.com/spf13/cobra"

	nodeprotocol "github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/version"
)

type versionJSON struct {
	Version        string `json:"version"`
	Commit         string `json:"commit"` // empty if unknown
	Modified       bool   `json:"modified"`
	Protocol       uint32 `json:"protocol"`
	OldestProtocol uint32 `json:"oldest_protocol"`
	Level          uint32 `json:"level"`
	Go             string `json:"go"`
	Platform       string `json:"platform"`
}

func thisVersion() versionJSON {
	build, protocols := version.Current(), nodeprotocol.OwnRange()
	return versionJSON{
		Version: version.Number, Commit: build.Commit, Modified: build.Modified,
		Protocol: protocols.Current, OldestProtocol: protocols.Oldest, Level: protocols.Current,
		Go: build.Go, Platform: build.Platform,
	}
}

// versionLine is what flotilla version and flotilla --version print.
func versionLine() string {
	v := thisVersion()
	return fmt.Sprintf("flotilla %s (%s, protocol %d, %s, %s)",
		v.Version, cmp.Or(version.Current().ShortCommit(), "unknown commit"), v.Protocol, v.Go, v.Platform)
}

func newVersionCommand(g *globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "version",
		Short: "Print the version of this program",
		Long: `Print the version of this program. It asks no node; "flotilla node list" shows
what the nodes run.

Nodes of neighbouring releases work together if each understands the protocol
of the other. With -o json, "protocol" is what this build speaks,
"oldest_protocol" the oldest that it understands, and "level" the highest
feature level of a cluster that it supports.`,
		Args: checkArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if g.output == "json" {
				return writeJSON(c.OutOrStdout(), thisVersion())
			}
			fmt.Fprintln(c.OutOrStdout(), versionLine())
			return nil
		},
	}
	g.addOutputFlag(command)
	return command
}
