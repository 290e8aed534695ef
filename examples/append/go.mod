module revgate/examples/append

go 1.27.0
