package importer

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/backup/aof"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

// input is the data of one server: a file, a pipe, or all files of an AOF directory.
type input struct {
	name  string
	files []*file
	// manifest is the path of the manifest that lists the files, if there is one.
	manifest string

	// base is the RDB part of the input, or nil if there are only commands. logs has the commands. The method split
	// sets both.
	base    *dump
	logs    []log
	flushes flushes
	// hasPreamble is true if the base is the first part of a single-file AOF, even if no commands follow it yet.
	hasPreamble bool
}

// log is a sequence of AOF commands, stored in data[start:].
type log struct {
	name  string
	data  []byte
	start int
}

func (in *input) close() {
	for _, f := range in.files {
		unmapFile(f.data)
	}
}

// openInputs returns the inputs that can be opened, and records the errors of the others. It reads all pipes at the
// same time, because a redis-cli that writes into a full pipe has to wait, and its server then disconnects it.
func (f *problemList) openInputs(ctx context.Context, files Files) (inputs []*input) {
	type result struct {
		in  *input
		err error
	}
	var results []chan result
	for _, path := range f.distinctPaths(files.Paths) {
		done := make(chan result)
		results = append(results, done)
		// Opening or reading a pipe cannot be interrupted, so this goroutine may outlive the call.
		go func() {
			in := &input{name: path}
			err := in.open(ctx, f.im, files)
			select {
			case done <- result{in, err}:
			case <-ctx.Done():
				in.close()
			}
		}()
	}
	for _, done := range results {
		select {
		case r := <-done:
			if f.record(r.err) {
				inputs = append(inputs, r.in)
			} else {
				r.in.close()
			}
		case <-ctx.Done():
		}
	}
	return inputs
}

// distinctPaths removes paths that refer to the same file as an earlier one. It records them as errors, because the
// operator probably meant another file.
func (f *problemList) distinctPaths(paths []string) (distinct []string) {
	var infos []os.FileInfo
	for _, path := range paths {
		// Any error is reported later, when the file is opened.
		info, _ := os.Stat(path)
		sameIndex := slices.IndexFunc(infos, func(other os.FileInfo) bool { return os.SameFile(info, other) })
		sameIndex = max(sameIndex, slices.Index(distinct, path))
		if sameIndex >= 0 {
			f.record(fmt.Errorf("%s and %s are the same file", distinct[sameIndex], path))
			continue
		}
		distinct = append(distinct, path)
		infos = append(infos, info)
	}
	return distinct
}

func (in *input) open(ctx context.Context, im *Import, files Files) (err error) {
	if in.name == StdinPath {
		in.name = "the standard input"
		data, err := im.unpack(ctx, bufio.NewReader(files.Stdin))
		if err != nil {
			return fmt.Errorf("%s: %w", in.name, err)
		}
		in.files = []*file{{name: in.name, data: data}}
		return nil
	}
	paths := []string{in.name}
	in.manifest, err = findManifest(in.name)
	if in.manifest != "" {
		paths, err = readManifest(in.manifest)
	}
	if err != nil {
		return err
	}
	for _, path := range paths {
		f, err := im.openFile(ctx, path)
		if err != nil {
			return err
		}
		in.files = append(in.files, f)
	}
	return nil
}

// findManifest returns the manifest that a path names or contains, or "" if the path names another kind of file.
func findManifest(path string) (string, error) {
	if info, err := os.Stat(path); err != nil || !info.IsDir() {
		if strings.HasSuffix(path, aof.ManifestSuffix) {
			return path, nil
		}
		return "", nil
	}
	entries, err := os.ReadDir(path)
	if err != nil {
		return "", err
	}
	entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool {
		return !strings.HasSuffix(e.Name(), aof.ManifestSuffix) || strings.HasPrefix(e.Name(), "temp-")
	})
	if len(entries) != 1 {
		return "", fmt.Errorf("the directory %s has %d AOF manifests, want one: name an AOF directory such as "+
			"appendonlydir, a manifest, or RDB files", path, len(entries))
	}
	return filepath.Join(path, entries[0].Name()), nil
}

// readManifest returns the paths of the files that a manifest lists.
func readManifest(path string) ([]string, error) {
	content, err := textfile.Read(path)
	if err != nil {
		return nil, err
	}
	text, err := textfile.Decode(content)
	if err != nil {
		return nil, fmt.Errorf("%s is %w", path, err)
	}
	paths, err := aof.ParseManifest(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	for i, name := range paths {
		paths[i] = filepath.Join(filepath.Dir(path), name)
	}
	return paths, nil
}

// split finds the base and the logs in the files.
func (in *input) split(ctx context.Context) error {
	for i, f := range in.files {
		var err error
		switch {
		case i == 0 && rdb.IsFile(f.data):
			err = in.splitBase(ctx, f)
		case aof.IsLog(f.data):
			in.logs = append(in.logs, log{name: f.name, data: f.data})
		case len(f.data) > 0:
			err = errFormat
		case in.manifest == "" || strings.HasSuffix(f.name, ".rdb"):
			return fmt.Errorf("%s is empty, and not an RDB file", f.name)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
	}
	return nil
}

func (in *input) splitBase(ctx context.Context, f *file) (err error) {
	in.base = &dump{name: f.name, data: rdb.TrimEOFMark(f.data)}
	in.base.file, err = rdb.OpenFile(in.base.data)
	origin := rdb.OriginOf(f.data)
	in.hasPreamble = origin == rdb.OriginAOFPreamble
	isPlainRDB := origin != rdb.OriginAOFBase && !in.hasPreamble
	if err == nil || isPlainRDB {
		return err
	}
	size, err := rdb.PreambleSize(f.data, func(*rdb.Key) error { return ctx.Err() })
	if err != nil {
		return err
	}
	in.base.data = f.data[:size]
	in.logs = append(in.logs, log{name: f.name, data: f.data, start: size})
	return nil
}
