package cli

import (
	"cmp"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/version"
	nodeprotocol "github.com/flotilla-kv/flotilla/internal/protocol"
)

type VersionJSON struct {
	Version        string `json:"version"`
	Commit         string `json:"commit"` // empty if unknown
	Modified       bool   `json:"modified"`
	Protocol       uint32 `json:"protocol"`
	OldestProtocol uint32 `json:"oldest_protocol"`
	Level          uint32 `json:"level"`
	Go             string `json:"go"`
	Platform       string `json:"platform"`
}

func ThisVersion() VersionJSON {
	build, protocols := version.Current(), nodeprotocol.OwnRange()
	return VersionJSON{
		Version: version.Number, Commit: build.Commit, Modified: build.Modified,
		Protocol: protocols.Current, OldestProtocol: protocols.Oldest, Level: protocols.Current,
		Go: build.Go, Platform: build.Platform,
	}
}

// VersionLine is what flotilla version and flotilla --version print.
func VersionLine() string {
	v := ThisVersion()
	return fmt.Sprintf("flotilla %s (%s, protocol %d, %s, %s)",
		v.Version, cmp.Or(version.Current().ShortCommit(), "unknown commit"), v.Protocol, v.Go, v.Platform)
}
