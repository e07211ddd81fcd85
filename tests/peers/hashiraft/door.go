package main

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"

	"github.com/hashicorp/raft"
)

// The client protocol uses big-endian integers, and has these messages:
//
//	node    1 byte: 1 if it leads; otherwise 0, after which it closes the connection
//	client  frames, each with a command's length (4 bytes) and the command
//	node    1 byte for each frame, in their order: 0 if it was applied, else 1
//
// A command consists of the key's length (2 bytes), the key and the value. It is
// appended to the log unchanged.

const (
	commandMax = 8 << 20
	// pendingMax limits the pending commands of a connection. At the limit, the
	// node stops reading.
	pendingMax = 4096
)

func serve(listener net.Listener, r *raft.Raft) {
	for {
		connection, err := listener.Accept()
		if err != nil {
			return
		}
		go serveClient(connection, r)
	}
}

func serveClient(connection net.Conn, r *raft.Raft) {
	defer connection.Close()
	if r.State() != raft.Leader {
		connection.Write([]byte{0})
		return
	}
	if _, err := connection.Write([]byte{1}); err != nil {
		return
	}
	futures := make(chan raft.ApplyFuture, pendingMax)
	defer close(futures)
	answers := make(chan byte, pendingMax)
	go await(futures, answers)
	go writeAnswers(connection, answers)
	in := bufio.NewReaderSize(connection, 64<<10)
	for {
		command, err := readCommand(in)
		if err != nil {
			return
		}
		futures <- r.Apply(command, 0 /* no timeout */)
	}
}

func readCommand(in io.Reader) ([]byte, error) {
	var length [4]byte
	if _, err := io.ReadFull(in, length[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(length[:])
	if size < 2 || size > commandMax {
		return nil, io.ErrUnexpectedEOF
	}
	// The buffer cannot be reused, because the log's cache keeps it.
	command := make([]byte, size)
	_, err := io.ReadFull(in, command)
	return command, err
}

// await waits for the futures in order, and emits a response for each.
func await(futures <-chan raft.ApplyFuture, answers chan<- byte) {
	defer close(answers)
	for future := range futures {
		if future.Error() == nil {
			answers <- 0
		} else {
			answers <- 1
		}
	}
}

// writeAnswers writes all available responses in one batch, without waiting for more.
func writeAnswers(connection net.Conn, answers <-chan byte) {
	batch := make([]byte, 0, pendingMax)
	for first := range answers {
		batch = append(batch[:0], first)
		for n := len(answers); n > 0 && len(batch) < cap(batch); n-- {
			batch = append(batch, <-answers)
		}
		// The reading goroutine notices if the client is gone.
		_, _ = connection.Write(batch)
	}
}
