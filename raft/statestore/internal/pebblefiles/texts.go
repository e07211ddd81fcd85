package pebblefiles

import (
	"regexp"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// Pebble reports some facts only in the text of a message.

// failedFile matches the file number in the error message for a damaged block.
var failedFile = regexp.MustCompile(`file (\d{6,})`)

// failedFileIn returns the file that the error for a damaged block names.
func failedFileIn(err error) (file uint64, ok bool) {
	match := failedFile.FindStringSubmatch(err.Error())
	if match == nil {
		return 0, false
	}
	file, _ = strconv.ParseUint(match[1], 10, 64)
	return file, true
}

// inconsistentFile matches what Pebble's Open says about each file that is missing or has the wrong size.
var inconsistentFile = regexp.MustCompile(`(?m)^L\d: (\d+): `)

// inconsistentFiles returns the files that an error of Pebble's Open names.
func inconsistentFiles(openErr error) (files []uint64) {
	for _, match := range inconsistentFile.FindAllStringSubmatch(openErr.Error(), -1) {
		file, _ := strconv.ParseUint(match[1], 10, 64)
		files = append(files, file)
	}
	return files
}

// isStalledByLevel0 reports whether Pebble blocks writes because level 0 is too deep.
func isStalledByLevel0(info pebble.WriteStallBeginInfo) bool {
	return strings.Contains(info.Reason, "L0")
}
