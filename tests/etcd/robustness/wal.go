package main

import (
	"bytes"
	"errors"
	"io"
	"log"
	"os"
	"path/filepath"
	"slices"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
)

// Record types and field numbers from src/store/wal/codec.rs, src/cluster/consensus/types.rs and src/base/proto/etcd/raft.proto.
const (
	entryRecord, truncateRecord                 = 2, 6
	entryKind, entryTerm, entryIndex, entryData = 1, 2, 3, 4
	truncateLastIndex                           = 1
	batchKind                                   = 0
	batchCommands                               = 1
	commandPageKeySet, commandFeatureLevelSet   = 20003, 20004
	commandMemberAttrSet                        = 1301
	commandRequiredTerm                         = 20100
)

// persistedRequests returns the requests in the WALs of the stopped members, in log order.
func persistedRequests() []model.EtcdRequest {
	dataDirs := must(filepath.Glob(filepath.Join(*roundDir, "*.data")))
	if *original {
		return must(report.PersistedRequests(logger, dataDirs))
	}
	// etcd converts commands to model requests only when it reads a WAL in its own format.
	converted := must(os.MkdirTemp(*roundDir, "converted"))
	defer os.RemoveAll(converted)
	writeEtcdWAL(converted, agreedCommands(dataDirs))
	return must(report.PersistedRequests(logger, []string{converted}))
}

// agreedCommands returns the commands of the longest log. It skips logs with gaps. All remaining logs must be
// prefixes of the longest one.
func agreedCommands(dataDirs []string) (longest [][]byte) {
	for _, dir := range dataDirs {
		entries, complete := readEntries(dir)
		if !complete {
			log.Printf("WAL has a gap from a snapshot: %s", dir)
			continue
		}
		commands := clientCommands(entries)
		common := min(len(commands), len(longest))
		if !slices.EqualFunc(commands[:common], longest[:common], bytes.Equal) {
			fatalf("the WAL in %s differs from that of another member", dir)
		}
		longest = append(longest, commands[common:]...)
	}
	if len(longest) == 0 {
		fatalf("no member has a complete WAL")
	}
	return longest
}

func readEntries(dataDir string) (entries []message, complete bool) {
	for _, record := range readRecords(dataDir) {
		switch record.GetType() {
		case entryRecord:
			entry := parseMessage(record.Data)
			if entry.numbers[entryIndex] != uint64(len(entries)+1) {
				return nil, false
			}
			entries = append(entries, entry)
		case truncateRecord:
			entries = entries[:min(len(entries), int(parseMessage(record.Data).numbers[truncateLastIndex]))]
		}
	}
	return entries, true
}

// readRecords uses etcd's decoder, because revgate's WAL has the same frames and checksums.
func readRecords(dataDir string) (records []*walpb.Record) {
	var segments []fileutil.FileReader
	for _, path := range must(filepath.Glob(filepath.Join(datadir.ToWALDir(dataDir), "*.wal"))) {
		file := must(os.Open(path))
		defer file.Close()
		segments = append(segments, fileutil.NewFileReader(file))
	}
	for decoder := wal.NewDecoder(segments...); ; {
		record := &walpb.Record{}
		err := decoder.Decode(record)
		if errors.Is(err, io.EOF) {
			return records
		}
		check(err)
		records = append(records, record)
	}
}

// clientCommands returns the encoded commands that etcd's model must execute.
func clientCommands(entries []message) (commands [][]byte) {
	for _, entry := range entries {
		if entry.numbers[entryKind] != batchKind {
			continue
		}
		for _, encoded := range parseMessage(entry.bytes[entryData][0]).bytes[batchCommands] {
			command := parseMessage(encoded)
			term := command.numbers[commandRequiredTerm]
			if !isInternal(command) && (term == 0 || term == entry.numbers[entryTerm]) {
				commands = append(commands, encoded)
			}
		}
	}
	return commands
}

func isInternal(command message) bool {
	return command.bytes[commandPageKeySet] != nil || command.bytes[commandMemberAttrSet] != nil ||
		command.numbers[commandFeatureLevelSet] != 0
}

func writeEtcdWAL(dataDir string, commands [][]byte) {
	var entries []*raftpb.Entry
	for i, command := range commands {
		entries = append(entries, &raftpb.Entry{Index: new(uint64(i + 1)), Data: command})
	}
	wal.SegmentSizeBytes = 1 << 20
	output := must(wal.Create(logger, datadir.ToWALDir(dataDir), nil))
	check(output.Save(&raftpb.HardState{Commit: new(uint64(len(entries)))}, entries))
	check(output.Close())
}

// A message holds the varint and length-delimited fields of a protobuf message.
type message struct {
	numbers map[protowire.Number]uint64
	bytes   map[protowire.Number][][]byte
}

func parseMessage(data []byte) message {
	parsed := message{map[protowire.Number]uint64{}, map[protowire.Number][][]byte{}}
	for len(data) > 0 {
		field, wireType, length := protowire.ConsumeField(data)
		check(protowire.ParseError(length))
		value := data[protowire.SizeTag(field):length]
		switch wireType {
		case protowire.VarintType:
			parsed.numbers[field], _ = protowire.ConsumeVarint(value)
		case protowire.BytesType:
			content, _ := protowire.ConsumeBytes(value)
			parsed.bytes[field] = append(parsed.bytes[field], content)
		}
		data = data[length:]
	}
	return parsed
}
