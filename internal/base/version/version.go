// Package version identifies this build. [Number] is the only definition of the release number. The rest comes from the
// build information that Go embeds, or from the linker if a release is built from a source archive without a commit.
package version

import (
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
)

// Number is the release that is built from this source.
const Number = "0.9.0"

const module = "github.com/flotilla-kv/flotilla"

// shortCommitLength is the length of an abbreviated commit hash.
const shortCommitLength = 8

// dirtySuffix is appended to the commit if the source had uncommitted changes.
const dirtySuffix = "-dirty"

// commit is the source's commit if the linker sets it, with "-dirty" if the source differs:
//
//	go build -ldflags '-X github.com/flotilla-kv/flotilla/internal/base/version.commit=HASH'
var commit string

// Build describes this build.
type Build struct {
	// Commit is the full hash, the 12 digits of a pseudo-version, or empty if it is unknown.
	Commit string
	// Modified is true if the source had uncommitted changes.
	Modified bool
	// Go is the toolchain version, such as go1.27.5.
	Go string
	// Platform is the OS and architecture, such as linux/amd64.
	Platform string
}

// Current returns this build.
func Current() Build {
	info, _ := debug.ReadBuildInfo()
	return describe(info, commit)
}

// describe determines the build's commit. If this module is a dependency of another program, it ignores the VCS
// settings, which describe that program.
func describe(info *debug.BuildInfo, linkerCommit string) Build {
	linkerCommit, modified := strings.CutSuffix(linkerCommit, dirtySuffix)
	b := Build{Commit: linkerCommit, Modified: modified, Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}
	if info == nil || linkerCommit != "" {
		return b
	}
	if info.Main.Path != module {
		for _, m := range info.Deps {
			if m.Path == module && m.Replace == nil {
				b.Commit = pseudoCommit(m.Version)
			}
		}
		return b
	}
	b.Commit = pseudoCommit(info.Main.Version)
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			b.Commit = s.Value
		case "vcs.modified":
			b.Modified = s.Value == "true"
		}
	}
	return b
}

// pseudoVersionPattern matches a version that Go makes up for a commit without a tag, such as
// v0.0.0-20261220194940-5168846c7bcc.
var pseudoVersionPattern = regexp.MustCompile(`[-.]\d{14}-([0-9a-f]{12})(\+|$)`)

func pseudoCommit(version string) string {
	if match := pseudoVersionPattern.FindStringSubmatch(version); match != nil {
		return match[1]
	}
	return ""
}

// String is the build in one word, as nodes report it to each other: 0.9.0+5168846c, or 0.9.0 if
// the commit is unknown.
func (b Build) String() string {
	if b.Commit == "" {
		return Number
	}
	return Number + "+" + b.ShortCommit()
}

// ShortCommit returns the abbreviated commit. It ends in "-dirty" if the source had uncommitted changes.
func (b Build) ShortCommit() string {
	short := b.Commit[:min(len(b.Commit), shortCommitLength)]
	if b.Modified {
		short += dirtySuffix
	}
	return short
}
