# Build mosaik's image first. Then, from the repository's root:
#   docker build -f deploy/orders/Dockerfile -t orders:1 examples/orders
FROM mosaik:0.18.0

USER 0
# mosaik's lock has the versions of these packages. For other packages, add a lock of your own.
# hadolint ignore=DL3013
RUN pip install --no-cache-dir --constraint /opt/mosaik/constraints.txt fastapi httpx uvicorn
USER 10001:10001

WORKDIR /app
COPY shop.py api.py ./
ENV MOSAIK_GROUP__MACHINE=shop:Shop
CMD ["node", "--", "uvicorn", "api:app", "--host", "0.0.0.0", "--port", "8000"]
