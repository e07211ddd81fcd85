package importer

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"os"
)

const (
	// There is one bucket for every bucketBytes of input, up to bucketsMax.
	bucketBytes = 16 << 20
	bucketsMax  = 512
)

// nameIndex finds keys that occur in several inputs. It spreads their names over temporary files by a hash, so that
// only one such bucket has to be in memory at a time. A record is the number of the input and the length of the
// name, with 4 bytes each, and then the name.
type nameIndex struct {
	seed    maphash.Seed
	buckets []bucket
}

type bucket struct {
	file *os.File
	out  *bufio.Writer
}

func newNameIndex(dir string, inputBytes int64) (*nameIndex, error) {
	x := &nameIndex{seed: maphash.MakeSeed()}
	for range min(1+inputBytes/bucketBytes, bucketsMax) {
		f, err := tempFile(dir)
		if err != nil {
			x.close()
			return nil, err
		}
		x.buckets = append(x.buckets, bucket{f, bufio.NewWriter(f)})
	}
	return x, nil
}

func (x *nameIndex) close() {
	for _, b := range x.buckets {
		b.file.Close()
	}
}

// add notes that an input has a key. All keys of one input must be added before those of the next.
func (x *nameIndex) add(input int, name []byte) {
	out := x.buckets[maphash.Bytes(x.seed, name)%uint64(len(x.buckets))].out
	record := binary.LittleEndian.AppendUint32(out.AvailableBuffer(), uint32(input))
	record = binary.LittleEndian.AppendUint32(record, uint32(len(name)))
	// Any error is reported later, by Flush.
	_, _ = out.Write(append(record, name...))
}

// duplicates calls visit whenever a key that occurs in one input occurs again in a later one.
func (x *nameIndex) duplicates(ctx context.Context, visit func(name []byte, first, second int)) error {
	for _, b := range x.buckets {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := catchFaults(func() error { return b.duplicates(visit) }); err != nil {
			return fmt.Errorf("%w: %w", errTemp, err)
		}
	}
	return nil
}

func (b bucket) duplicates(visit func(name []byte, first, second int)) error {
	if err := b.out.Flush(); err != nil {
		return err
	}
	data, err := mapWhole(b.file)
	if err != nil {
		return err
	}
	defer unmapFile(data)
	inputOf := make(map[string]int)
	for len(data) > 0 {
		input := int(binary.LittleEndian.Uint32(data))
		end := 8 + binary.LittleEndian.Uint32(data[4:])
		name := data[8:end]
		if earlier, seen := inputOf[string(name)]; seen && earlier != input {
			visit(name, earlier, input)
		}
		inputOf[string(name)] = input
		data = data[end:]
	}
	return nil
}
