package compat

import (
	"go/scanner"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// matchedTexts has a pattern for each text that released clients or nodes match, by the package that writes the text.
var matchedTexts = map[string][]string{
	"internal/protocol":       {`^data is damaged: $`, `^READONLY $`, `^no answer in time$`},
	"internal/protocol/wire":  {`^NOPERM $`},
	"internal/protocol/waits": {`^a leader of group %d`},
	"internal/etcd/store":     {`^there is no virtual etcd `, `, not a virtual etcd$`},
	"internal/keys/access": {
		`^NOPERM $`, `^user %q may not`, `^user %q does not exist, is off`, `^user %q does not exist, or`, `^user %q is refused`,
	},
	"node/internal/probation": {`^a disk error$`, `^a damaged log$`},
	"node/internal/readiness": {
		`^more of the same kind$`, `damaged replica of group %d`, ` of group %d to be replaced`, ` of group %d to start`,
		` of group %d to be replayed`, `shards of group %d`, ` of group %d to catch up`,
	},
	"raft/multiraft": {`^outcome unknown$`},
	"raft/rsm":       {`has opened the group with other founders`},
	"shardctrler": {
		`^this node belongs to no cluster yet`, `^more nodes: `, `^the config group to have %d replicas`,
		`^, and takes more when there are`, `^an operator: shards `, "are lost; `flotilla shard remake`", `^node %d: %s$`,
		`^operation %d \(`, `^move %d \(`,
	},
	"shardctrler/internal/planner": {`^planning stopped`, `^node %d \(%s\) is %s$`},
	"shardctrler/internal/topology": {
		`^there is no cluster yet: run flotilla init at one node$`, `^this node was removed from the cluster`,
		`^shard %d is not known to be lost`, `^on probation until %s: it reported`,
		`, before %s$`, `^name %q zone %q addr `, `^user $`, `^node %d$`, `pause %d us, %d bytes$`,
	},
	"shardkv/internal/machine": {`^the transaction was aborted$`, `^the number is a watermark of the session$`},
}

func TestMatchedTextsKeepTheirWords(t *testing.T) {
	for pkg, patterns := range matchedTexts {
		for _, pattern := range unmatched(patterns, stringsIn(t, filepath.Join("../..", pkg))) {
			t.Errorf("no string in %s matches %q: earlier releases rely on these words", pkg, pattern)
		}
	}
}

// The patterns must not be adapted to a new wording. 0.6.0 is the last release that has no kinds.
func TestMatchedTextsAreThoseOfTheRelease(t *testing.T) {
	root := releases.Named("0.6.0").Source(t)
	var released []string
	for pkg := range matchedTexts {
		if pkg == "shardctrler/internal/planner" {
			// The release has the planner in package topology.
			continue
		}
		released = append(released, stringsIn(t, filepath.Join(root, pkg))...)
	}
	for _, patterns := range matchedTexts {
		for _, pattern := range unmatched(patterns, released) {
			t.Errorf("no string of release 0.6.0 matches %q", pattern)
		}
	}
}

func unmatched(patterns, texts []string) []string {
	return slices.DeleteFunc(slices.Clone(patterns), func(p string) bool { return slices.ContainsFunc(texts, regexp.MustCompile(p).MatchString) })
}

// stringsIn returns the string literals of a package, without those of its tests.
func stringsIn(t *testing.T, dir string) (texts []string) {
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		var s scanner.Scanner
		s.Init(token.NewFileSet().AddFile(file, -1, len(source)), source, nil, 0)
		for _, kind, literal := s.Scan(); kind != token.EOF; _, kind, literal = s.Scan() {
			if text, err := strconv.Unquote(literal); kind == token.STRING && err == nil {
				texts = append(texts, text)
			}
		}
	}
	return texts
}
