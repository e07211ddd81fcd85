package version

import (
	"runtime/debug"
	"testing"
)

func TestEveryWayToBuild(t *testing.T) {
	vcs := func(modified string) []debug.BuildSetting {
		return []debug.BuildSetting{{Key: "vcs.revision", Value: "5168846c7bcc2db18e220caac211d38215bbe473"}, {Key: "vcs.modified", Value: modified}}
	}
	ourModule := func(version string) debug.Module { return debug.Module{Path: module, Version: version} }
	other := debug.Module{Path: "example.com/shop", Version: "v1.0.0-20200101000000-aaaaaaaaaaaa"}
	for _, test := range []struct {
		name         string
		info         *debug.BuildInfo
		linkerCommit string
		want         string
	}{
		{"in a checkout", &debug.BuildInfo{Main: ourModule("v0.0.0-20261220194940-5168846c7bcc"), Settings: vcs("false")}, "", "0.9.0+5168846c"},
		{"in a checkout with changes", &debug.BuildInfo{Main: ourModule("v0.2.0+dirty"), Settings: vcs("true")}, "", "0.9.0+5168846c-dirty"},
		{"go run, -buildvcs=false, go test", &debug.BuildInfo{Main: ourModule("(devel)")}, "", "0.9.0"},
		{"go install of a commit", &debug.BuildInfo{Main: ourModule("v0.2.1-0.20261220194940-5168846c7bcc")}, "", "0.9.0+5168846c"},
		{"go install of a tag", &debug.BuildInfo{Main: ourModule("v0.2.0")}, "", "0.9.0"},
		{"a source archive", &debug.BuildInfo{Main: ourModule("(devel)")}, "5168846c7bcc2db18e220caac211d38215bbe473", "0.9.0+5168846c"},
		{"a release of a changed checkout", &debug.BuildInfo{Main: ourModule("(devel)")}, "5168846c7bcc2db18e220caac211d38215bbe473-dirty", "0.9.0+5168846c-dirty"},
		{"inside another program", &debug.BuildInfo{Main: other, Settings: vcs("true"), Deps: []*debug.Module{{Path: module, Version: "v0.0.0-20261220194940-0123456789ab"}}}, "", "0.9.0+01234567"},
		{"inside another program, replaced", &debug.BuildInfo{Main: other, Settings: vcs("true"), Deps: []*debug.Module{{Path: module, Version: "v0.0.0-20261220194940-0123456789ab", Replace: &debug.Module{Path: "../flotilla"}}}}, "", "0.9.0"},
		{"without modules", nil, "", "0.9.0"},
	} {
		if got := describe(test.info, test.linkerCommit).String(); got != test.want {
			t.Errorf("%s: %s, want %s", test.name, got, test.want)
		}
	}
}
