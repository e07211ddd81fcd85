package importer

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
)

// The cluster's first copy must be deleted before a second one is written. If both the import and the source died in
// between, no copy would be left. So the second copy is received into spares: RDB files in the temporary directory that
// outlive the process, and that the operator can import. They are removed once the cluster has a complete copy of the
// same master.

const sparePrefix = "flotilla-import-copy-"

// spareName returns the file name prefix of a master's spares. It changes when the master restarts, so a copy from a
// master that has lost its data does not remove older spares.
func (m *master) spareName() string {
	return fmt.Sprintf("%s%08x-", sparePrefix, crc32.ChecksumIEEE([]byte(m.runID())))
}

// createCopyFile returns an empty file for the copy of a master. Only a spare outlives the process.
func (im *Import) createCopyFile(m *master, d *dump) (*os.File, error) {
	if !d.isSpare {
		return tempFile(im.options.TempDir)
	}
	f, err := os.CreateTemp(im.options.TempDir, m.spareName()+"*.rdb")
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errTemp, err)
	}
	d.sparePath = f.Name()
	return f, nil
}

// sparesIn returns the spares that this process has created for some dumps.
func sparesIn(dumps []*dump) (paths []string) {
	for _, d := range dumps {
		if d.sparePath != "" {
			paths = append(paths, d.sparePath)
		}
	}
	return paths
}

// findSpares returns the paths of the spares whose names begin with a prefix.
func (im *Import) findSpares(prefix string) (paths []string) {
	dir := cmp.Or(im.options.TempDir, os.TempDir())
	entries, _ := os.ReadDir(dir) // FromServer has checked the directory.
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), prefix) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}

// sparesOf returns the spares that any process has made of some masters.
func (im *Import) sparesOf(masters []*master) (paths []string) {
	for _, m := range masters {
		paths = append(paths, im.findSpares(m.spareName())...)
	}
	return paths
}

// removeSpares deletes spares. It must not be called between clearing the cluster and completing the new copy.
func removeSpares(paths []string) {
	for _, path := range paths {
		_ = os.Remove(path) // If the file stays, warnOfSpares names it.
	}
}

// warnOfSpares names the spares that remain after a copy. They are from other servers, or from before a restart.
func (im *Import) warnOfSpares() {
	if paths := im.findSpares(sparePrefix); len(paths) > 0 {
		im.note("WARNING: another import has left a copy of its source in %s. If that source has lost its data, "+
			"this may be the only copy", strings.Join(paths, " "))
	}
}
