module revgate/examples/append

go 1.21
