package aof

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// ManifestSuffix is the file name suffix of a manifest.
const ManifestSuffix = ".manifest"

var (
	manifestWord = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|\S+`)
	partName     = regexp.MustCompile(`^(.+)\.(\d+)\.(base\.rdb|base\.aof|incr\.aof)(\.gz)?$`)
)

// ParseManifest returns the names of the files of an AOF, in the order in which they must be loaded.
func ParseManifest(text string) ([]string, error) {
	var base, incrementals []string
	var lastSeq uint64
	for line := range strings.Lines(text) {
		if line[0] == '#' || strings.TrimSpace(line) == "" {
			continue
		}
		fields := parseFields(line)
		name, kind := fields["file"], fields["type"]
		seq, err := strconv.ParseUint(fields["seq"], 10, 64)
		switch {
		case err != nil || name != filepath.Base(name) || !filepath.IsLocal(name):
			return nil, fmt.Errorf("the line %.200q of the manifest is malformed", line)
		case kind == "h":
			// Skip history files, which a rewrite has replaced.
		case slices.Contains(base, name) || slices.Contains(incrementals, name):
			return nil, fmt.Errorf("the manifest lists %.200q twice", name)
		case kind == "b" && base == nil:
			base = []string{name}
		case kind == "i" && seq > lastSeq:
			incrementals = append(incrementals, name)
			lastSeq = seq
		default:
			return nil, fmt.Errorf("the line %.200q of the manifest has the wrong type or sequence number", line)
		}
	}
	if len(base)+len(incrementals) == 0 {
		return nil, errors.New("the manifest lists no files")
	}
	return append(base, incrementals...), nil
}

// parseFields reads a line of names and values. It returns nil if the last name has no value, or if a name occurs
// twice, as in two lines that were joined.
func parseFields(line string) map[string]string {
	fields := make(map[string]string)
	for pair := range slices.Chunk(manifestWord.FindAllString(line, -1), 2) {
		if _, isRepeated := fields[pair[0]]; isRepeated || len(pair) < 2 {
			return nil
		}
		fields[pair[0]] = pair[1]
		if value, err := strconv.Unquote(pair[1]); err == nil && pair[1][0] == '"' {
			fields[pair[0]] = value
		}
	}
	return fields
}

// Part describes a base file or an incremental file.
type Part struct {
	// Manifest is the name of the manifest that belongs to the file.
	Manifest      string
	Seq           uint64
	IsIncremental bool
}

// ParseName reports whether a file is named like a part of an AOF directory. The name may end with .gz.
func ParseName(name string) (Part, bool) {
	m := partName.FindStringSubmatch(name)
	if m == nil {
		return Part{}, false
	}
	seq, err := strconv.ParseUint(m[2], 10, 64)
	return Part{Manifest: m[1] + ManifestSuffix, Seq: seq, IsIncremental: m[3] == "incr.aof"}, err == nil
}
