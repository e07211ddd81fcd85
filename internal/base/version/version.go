// Package version says which build this is. [Number] is the release, and stands nowhere else. The rest
// comes from what Go records in each binary, or from the linker if a release is built from a source
// archive, where Go finds no commit.
package version

import (
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
)

// Number is the release that is built from this source.
const Number = "0.5.0"

const module = "github.com/flotilla-kv/flotilla"

// shortCommit is how much of a commit's hash names it in texts.
const shortCommit = 8

// dirty ends the name of a commit if the source differed from it.
const dirty = "-dirty"

// commit is the source's commit if the linker sets it, with "-dirty" if the source differs:
//
//	go build -ldflags '-X github.com/flotilla-kv/flotilla/internal/base/version.commit=HASH'
var commit string

// Build describes this build.
type Build struct {
	Commit   string // hash, or the 12 digits that a module's version has; empty if unknown
	Modified bool   // the source differed from the commit
	Go       string // go1.26.8
	Platform string // linux/amd64
}

// Current returns this build.
func Current() Build {
	info, _ := debug.ReadBuildInfo()
	return describe(info, commit)
}

// describe finds the commit. Programs of others may contain this package. Their own commit, which
// the settings then name, says nothing about it.
func describe(info *debug.BuildInfo, linked string) Build {
	linked, modified := strings.CutSuffix(linked, dirty)
	b := Build{Commit: linked, Modified: modified, Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}
	if info == nil || linked != "" {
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

// pseudo is a version that Go makes up for a commit without a tag, such as
// v0.0.0-20261220194940-5168846c7bcc.
var pseudo = regexp.MustCompile(`[-.]\d{14}-([0-9a-f]{12})(\+|$)`)

func pseudoCommit(version string) string {
	if found := pseudo.FindStringSubmatch(version); found != nil {
		return found[1]
	}
	return ""
}

// String is the build in one word, as nodes tell it to each other: 0.5.0+5168846c, or 0.5.0 if
// the commit is unknown.
func (b Build) String() string {
	if b.Commit == "" {
		return Number
	}
	return Number + "+" + b.Short()
}

// Short is the commit as a person names it. It ends in "-dirty" if the source differed.
func (b Build) Short() string {
	short := b.Commit[:min(len(b.Commit), shortCommit)]
	if b.Modified {
		short += dirty
	}
	return short
}
