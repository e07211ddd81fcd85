package main

import (
	"bufio"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"os"
	"path/filepath"
	"time"
)

const (
	streamCopies      = 3
	streamBufferBytes = 256 << 10
)

// measureStream measures the least that a move has to do. One sender reads the data from a file, and sends it over TCP to
// three receivers, which write it to files and sync them. Each of the four computes a checksum. They all run in this
// process.
func measureStream(dir string, data dataset, result *moveResult) error {
	source, err := os.Create(filepath.Join(dir, "source"))
	if err != nil {
		return err
	}
	defer source.Close()
	if err := writeRecords(source, data); err != nil {
		return err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer listener.Close()
	var sending, receiving [streamCopies]net.Conn
	for i := range streamCopies {
		if sending[i], err = net.Dial("tcp", listener.Addr().String()); err != nil {
			return err
		}
		defer sending[i].Close()
		if receiving[i], err = listener.Accept(); err != nil {
			return err
		}
		defer receiving[i].Close()
	}
	size := int64(data.bytes())
	var sums [streamCopies + 1]uint32
	began, cpuBefore := time.Now(), ownCPU()
	err = inParallel(len(sums), func(i int) (err error) {
		if i == streamCopies {
			sums[i], err = copyWithSum(io.NewSectionReader(source, 0, size), sending[0], sending[1], sending[2])
			return errors.Join(err, sending[0].Close(), sending[1].Close(), sending[2].Close())
		}
		// If this receiver fails, the sender must not wait for it.
		defer receiving[i].Close()
		file, err := os.Create(filepath.Join(dir, fmt.Sprint("copy", i)))
		if err != nil {
			return err
		}
		sums[i], err = copyWithSum(receiving[i], file)
		return errors.Join(err, file.Sync(), file.Close())
	})
	result.took, result.cpu, result.bytesWritten = time.Since(began), ownCPU()-cpuBefore, 2*streamCopies*size
	result.notes = "checksummed, to three synced files"
	for _, sum := range sums {
		if err == nil && sum != sums[0] {
			return errors.New("the checksums differ")
		}
	}
	return err
}

func writeRecords(file *os.File, data dataset) error {
	buffered := bufio.NewWriterSize(file, streamBufferBytes)
	for record := range data.records {
		// Flush reports the errors.
		buffered.WriteString(data.key(record))
		buffered.Write(data.value(record))
	}
	return errors.Join(buffered.Flush(), file.Sync())
}

// copyWithSum copies from the reader to all writers, and returns the checksum of the bytes.
func copyWithSum(from io.Reader, to ...io.Writer) (uint32, error) {
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	_, err := io.CopyBuffer(io.MultiWriter(to...), io.TeeReader(from, sum), make([]byte, streamBufferBytes))
	return sum.Sum32(), err
}
