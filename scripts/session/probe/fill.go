package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// fill puts so many keys, in no order, a hundred in each txn.
func fill(address, count, valueBytes string) error {
	keys, err := strconv.ParseUint(count, 10, 64)
	if err != nil {
		return err
	}
	size, err := strconv.ParseUint(valueBytes, 10, 32)
	if err != nil {
		return err
	}
	conn, err := dial(address)
	if err != nil {
		return err
	}
	defer conn.Close()
	value := make([]byte, size)
	rand.NewChaCha8([32]byte{}).Read(value)
	for next := uint64(0); next < keys; {
		var txn pb.TxnRequest
		for ; next < keys && len(txn.Success) < 100; next++ {
			put := &pb.PutRequest{Key: fmt.Appendf(nil, "/registry/%016x", next*0x9e3779b97f4a7c15), Value: value}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		if _, err := pb.NewKVClient(conn).Txn(context.Background(), &txn); err != nil {
			return err
		}
	}
	return nil
}
